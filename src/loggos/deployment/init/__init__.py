"""Implements `loggos init`, which writes a first *fleet file*: the TOML file that tells Loggos how to run a project.

It reads the project's files, and runs none of its code. Start with `draft_fleet_file` in compose.py.

project.py        the files and requirements of one folder, in one language
layout.py         which folder has the server, and which the frontend
draft.py          the tables that are being put together, and their text
declared.py       chooses among the processes that the project declares; processes.py adapts them to run without Docker
heroku.py         Procfile, app.json and the conventions of Heroku's Python buildpack
fly.py, docker_compose.py, dockerfile.py   read those files
frameworks.py     guesses the commands that a Python project does not declare
node.py, go.py    the build and the command of a package.json and a go.mod
command_lines.py  makes a known server's command listen where the fleet expects it; ports.py does so for other programs
variables.py      which environment variables the code reads
storage.py        PostgreSQL, Redis and SQLite; data_folders.py has the other local files
uploads.py        the bucket of django-storages, and its public prefixes
settings.py       the values and secrets for the other variables, and Django's settings
compose.py        `draft_fleet_file`, which calls all of these modules in order
"""
