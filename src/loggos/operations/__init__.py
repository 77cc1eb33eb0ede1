"""What lets a cluster be left alone: its problems, alerts, certificates and DNS records, and the changes of its members."""
