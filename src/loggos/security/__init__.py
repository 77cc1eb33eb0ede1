"""What servers and clients share to secure a cluster: certificates, TLS contexts, users, grants and profiles."""
