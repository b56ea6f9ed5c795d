"""Where the project is, and the real data that some tests read."""

import os
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
TESTS = ROOT / "tests"


def real_data(name):
    """Returns the folder `name` of $ACTBENCH_TEST_DATA. Skips the test if there is none."""
    folder = os.environ.get("ACTBENCH_TEST_DATA")
    if not folder or not Path(folder, name).is_dir():
        pytest.skip(f"needs real data: set ACTBENCH_TEST_DATA to a folder that holds {name}/")
    return Path(folder, name)
