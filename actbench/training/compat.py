"""Has moved to actbench.legacy."""

from actbench.legacy.compat import *  # noqa: F403
