"""The load on which `scripts/tune` trains the compiler. Job libraries stay out of it, so that they can judge the result."""
