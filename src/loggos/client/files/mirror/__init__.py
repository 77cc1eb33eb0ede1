"""Implements `loggos fs mirror`, which makes a target an exact copy of a source. Each is a directory, or a prefix in S3.

A mirror of *files* copies paths and their content. A mirror of *objects* copies S3 keys with their content and HTTP headers.
A *root* is a source or a target. The modules, from the top down:

choice                    the steps of a mirror, and which of the two kinds suits a source and a target
objects                   the mirror into an object store; the mirror into a tree of files is in ../directory_sync.py
stripped_objects          the mirror of objects into a directory of Loggos that cannot store their headers
urls, overlap             opening a source and a target, and the check that neither contains the other
s3_root, loggos_root      the keys and headers of S3 and of Loggos
roots                     a source or target on any fsspec file system
steps                     the work on one file
listings, headers         pure conversions between paths and keys, and the headers that belong to an object
"""
