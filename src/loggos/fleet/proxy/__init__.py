"""The built-in proxy as a managed service. The program that it runs is in proxy/."""
