"""Convert the checked attributes to the model. Each module handles one topic."""
