"""A mixture of experts that replaces a feed-forward block: the experts, and the router that chooses among them."""
