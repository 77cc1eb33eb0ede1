"""A capacity plan from the cluster's own history. It joins the fleet's history and scheduler to the planner.

usage.py    reads the history through the fleet's API
sizing.py   the `cpu` and `memory` that each workload should reserve
sizing_history.py  reads one workload's history for that advice
leaks.py    memory that grows until it kills
headroom.py each routed service's headroom
peaks.py    daily peaks
growth.py   their forecast, and earlier forecasts against the outcome
costs.py    the CPU that a request costs, and a service's CPU at another load
needs.py    what the services will need, and until when that fits without any one node
trend.py    steady growth; filling.py and filling_reader.py the time until full
prices.py   what each application costs; outlook.py and outlook_report.py put both into words
state.py    what the what-if engine (capacity/impact/) needs to know
scenario_text.py  parses --load and --add-node
changes.py  where the history contradicts a change to a workload
plan.py     the plan, as `--json` prints it
report.py   the plan in words, tables and charts
"""
