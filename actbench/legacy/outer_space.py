"""Up to actbench 0.8, the white space around a task's texts was tokenised too."""

from actbench.data.tokens.information_loss import ignored_differences
from actbench.evaluation.load import TOKENIZER
from actbench.evaluation.text import load_tokenizer_once
from actbench.store import Run


def stripping_tag(run: Run, has_outer_space: bool) -> dict[str, str]:
    """Returns an entry for the identity of a result on a task, if stripping the texts changes the run's tokens.

    Stored results are then neither reused nor paired with new ones. All others, such as a BERT's, keep their names.
    """
    if has_outer_space and "white space" not in ignored_differences(load_tokenizer_once(run.file(TOKENIZER))):
        return {"white_space": "stripped"}
    return {}
