"""The suite `serving`: the processor time of work that is no pipeline of commands."""
