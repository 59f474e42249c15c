"""The suite `commands`: the processor time that each command costs."""
