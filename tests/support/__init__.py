"""What the tests share: small inputs, synthetic runs, and real services."""
