"""The HTTP port: light clients, metrics, health checks and the page. It needs the extra `http`.

A client is an ordinary supplier or subscription of the process with the port.
"""
