"""Wire codecs that clients and servers share."""
