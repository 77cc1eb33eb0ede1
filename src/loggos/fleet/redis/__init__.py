"""Redis or Valkey as a managed service, with fail-over by Sentinel (docs/decisions/0105).

agent (launch.py) --instance file--> launcher (replica.py) --> redis-server and Sentinel
                                     launcher <--reports--> the other replicas' launchers (election.py)
"""
