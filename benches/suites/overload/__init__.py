"""The suite `overload`: more work and more clients than the servers can take."""
