"""Brings a user's folder to the nodes, with a Python environment for its requirements.

    folder.py        which files of a folder are uploaded
    archive.py       packs them so that equal folders give equal bytes, and unpacks them safely
    requirements.py  reads what a folder requires
    lock.py          locks the requirements by hash, and downloads their wheels
    installer.py     runs uv or pip, with the machine's index settings
    environments.py  a node's cache of virtual environments
    prepare.py       the program that a runner starts before a task's command

The upload and the download need the files client, and are in app/fleet/.
"""
