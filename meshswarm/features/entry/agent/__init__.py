"""Keep the Traefik of this node supplied with routes, endpoints and certificates.

`document` makes Traefik's files and is pure. `publisher` puts them in force in one Traefik, and
`feed` does so for each entry task of the node. `holds` lets requests wait in Traefik for a service
at zero, and `feed` reads Traefik's metrics. No request of a user passes through the agent.
"""
