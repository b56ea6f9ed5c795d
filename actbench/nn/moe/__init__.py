"""A mixture of experts in the place of a feed-forward block: the experts, and the router that chooses among them."""
