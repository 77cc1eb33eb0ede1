"""Keeps the fleet's uploaded folders, images and builds in Loggos files, and brings them to the tasks."""
