"""Define the commands of each topic. `store.commands` unites them with the basic ones."""
