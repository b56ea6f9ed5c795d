"""The commands. Python runs this file before any of them, and so before their imports of POSIX's modules fail."""

import sys

if sys.platform == "win32":
    print("error: actbench does not run on Windows itself: install it in WSL (wsl --install)", file=sys.stderr)
    sys.exit(2)
