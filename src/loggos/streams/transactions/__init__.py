"""Transactions: producer ids, the transaction coordinator, and the markers that end transactions."""
