"""Redis or Valkey as a managed service, with fail-over by Sentinel (docs/decisions/databases.md).

agent (launch.py) --instance file--> launcher (replica.py) --> redis-server and Sentinel
                                     launcher <--reports--> the other replicas' launchers (election.py, peers.py, api.py)
                                     launcher (archiver.py, recovery.py) <--> the archive in Loggos files (archive.py)
"""
