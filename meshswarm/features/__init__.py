"""Add features to the core, with one folder for each feature.

A feature has up to three parts: `decide` has its pure decisions, `leader` runs on the managers, and
`agent` runs on every node. Its `METHODS`, often in `access`, say who may call its agent. Its rows
and commands stay in `model` and `store`, because every manager must apply them. The core imports no
feature: `node` joins them.
"""
