"""The papers' spellings of the built-in activations, for figures and LaTeX. Data keep the registered names."""

import re

SPELLINGS = {
    "apl": "APL",
    "bilinear": "Bilinear",
    "clamped_swiglu": "clamped SwiGLU",
    "elu": "ELU",
    "geglu": "GEGLU",
    "gelu": "GELU",
    "glu": "GLU",
    "leaky_relu": "Leaky ReLU",
    "leaky_relu2": "Leaky ReLU²",
    "mish": "Mish",
    "poly_norm": "PolyNorm",
    "poly_norm_glu": "PolyNorm-GLU",
    "poly_prelu": "PolyPReLU",
    "poly_relu": "PolyReLU",
    "poly_relu_norm": "PolyReLUNorm",
    "polycom": "PolyCom",
    "prelu": "PReLU",
    "raf": "RAF",
    "rbf": "RBF",
    "reglu": "ReGLU",
    "relu": "ReLU",
    "relu2": "ReLU²",
    "selu": "SELU",
    "sigmoid": "sigmoid",
    "silu": "SiLU",
    "softplus": "softplus",
    "splash": "SPLASH",
    "srelu": "SReLU",
    "swiglu": "SwiGLU",
    "swish_beta": "Swish-β",
    "tanh": "tanh",
    "xielu": "xIELU",
}
# A word that stands alone: no part of a run's name, of a path, or of an option such as init=relu.
WORD = re.compile(r"(?<![\w=.:/\\-])\w+(?![\w=/\\-]|[.:]\w)")


def spelled(text: str) -> str:
    """Returns the text with each built-in activation spelled as in its paper: "RAF (init=relu) minus GELU"."""
    return WORD.sub(lambda word: SPELLINGS.get(word[0], word[0]), text)
