"""The command-line interface. This file rejects Windows before any command fails to import a POSIX-only module."""

import sys

if sys.platform == "win32":
    print("error: actbench does not run on Windows itself: install it in WSL (wsl --install)", file=sys.stderr)
    sys.exit(2)
