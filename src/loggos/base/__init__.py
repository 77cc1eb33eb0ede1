"""The vocabulary that every layer shares: ids, errors, limits and interfaces. This package imports no other part of Loggos."""
