"""The fixture for secured clusters: real nodes from `palisaded setup`, which the real commands operate.

`SecuredCluster` starts the nodes, on loopback or each on its own machine of `network`.
"""
