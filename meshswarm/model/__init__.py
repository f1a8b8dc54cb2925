"""Define the data model: services, tasks, nodes, stacks, volumes, ports and resources.

*Invariant:* every value is `attrs.frozen(kw_only=True)`, has its units in the names of its fields,
and every field has exactly one writer: users write specs, controllers write desired state and
placement, agents write observed state.

Deliberately absent: decisions (`control`), I/O, and how values are encoded (`formats.codec`).
"""
