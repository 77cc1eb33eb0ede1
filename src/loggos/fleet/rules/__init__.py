"""The questions that the handlers, the controller, the agents and the API must answer alike. No rule changes a row."""
