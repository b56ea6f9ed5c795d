"""`python -m actbench` is the `actbench` command."""

from actbench.cli.main import main

if __name__ == "__main__":  # spawned tokenizer workers import this module too
    main()
