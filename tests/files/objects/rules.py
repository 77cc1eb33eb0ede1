"""The documents of tags and lifecycle rules."""

A_DAY = "<Expiration><Days>1</Days></Expiration>"
LONG_AGO = "<Expiration><Date>1970-01-01T00:00:00Z</Date></Expiration>"
ABORT = "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>"


def tag(key, value):
    return f"<Tag><Key>{key}</Key><Value>{value}</Value></Tag>"


def tagging(*tags):
    return f"<Tagging><TagSet>{''.join(tag(*each) for each in tags)}</TagSet></Tagging>".encode()


def prefix(text):
    return f"<Prefix>{text}</Prefix>"


def rule(selection="", action=A_DAY, status="Enabled"):
    return f"<Rule><Filter>{selection}</Filter><Status>{status}</Status>{action}</Rule>"


def lifecycle(*rules):
    return f"<LifecycleConfiguration>{''.join(rules)}</LifecycleConfiguration>".encode()
