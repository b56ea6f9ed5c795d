"""The `hybrid` layout, on which the ReBased paper tests associative recall (Aksenov et al. 2024, arXiv 2402.10644).

A short convolution mixes each token with the tokens just before it. The attention layer above can then look up a value
by its key. There are no feed-forward blocks, so any recall is due to attention.

Shapes: B batch, T time, D model width.
"""

from torch import Tensor, nn
from torch.nn import functional as F

from actbench.config.schema import GptSection
from actbench.nn.attention import Attention
from actbench.nn.block import make_norm

TAPS = 3


class ConvolutionBlock(nn.Module):
    """x + conv(u) (W u + b) + u, where u = norm(x). The convolution is causal and depthwise."""

    def __init__(self, config: GptSection):
        super().__init__()
        D = config.d_model
        self.norm = make_norm(config)
        self.convolution = nn.Conv1d(D, D, TAPS, groups=D)
        self.gate = nn.Linear(D, D)

    def forward(self, x: Tensor, *_: None) -> Tensor:
        """(B, T, D) -> (B, T, D). It is called like a `Block`, but takes no masks."""
        u = self.norm(x)
        convolved = self.convolution(F.pad(u.mT, (TAPS - 1, 0))).mT
        return x + convolved * self.gate(u) + u


class AttentionBlock(nn.Module):
    """x + attention(norm(x))."""

    def __init__(self, config: GptSection):
        super().__init__()
        self.norm = make_norm(config)
        self.attention = Attention(config.model_copy(update={"dropout": 0.0}), rotary=None, bias=False)

    def forward(self, x: Tensor, *_: None) -> Tensor:
        """(B, T, D) -> (B, T, D). It is called like a `Block`, but takes no masks."""
        return x + self.attention(self.norm(x))


def hybrid_layers(config: GptSection) -> nn.ModuleList:
    layers = nn.ModuleList()
    for _ in range(config.n_layers // 2):
        layers.extend([ConvolutionBlock(config), AttentionBlock(config)])
    return layers
