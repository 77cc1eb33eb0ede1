"""The sweep over all commands, calls and pages that handle many things. Each service declares its cases in one file."""
