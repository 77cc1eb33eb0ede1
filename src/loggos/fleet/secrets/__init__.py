"""What tasks receive in $LOGGOS_SECRETS: the secrets that users have set, and credentials of their own."""
