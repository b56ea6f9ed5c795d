"""`actbench generate`."""

from typing import Annotated

import typer

from actbench.cli.options import JsonOption, LiteralEndOption, RunArgument, RunsDirOption
from actbench.cli.output import print_json
from actbench.errors import BadInput, Problem
from actbench.files import RUNS


def generate(
    run: RunArgument,
    prompt: Annotated[str, typer.Argument(help="The text to continue.")],
    max_tokens: Annotated[int, typer.Option(min=1, help="Maximum new tokens.")] = 100,
    temperature: Annotated[float, typer.Option(min=0, help="Sampling temperature; 0: greedy decoding.")] = 0.0,
    seed: Annotated[int, typer.Option(min=0, max=2**64 - 1, help="Sampling seed.")] = 0,
    runs: RunsDirOption = RUNS,
    as_json: JsonOption = False,
    literal_end_of_text: LiteralEndOption = None,
) -> None:
    """Generate text from a prompt with a trained GPT.

    Example: actbench generate gpt-nano-gelu-s0 "The function returns" --temperature 0.8
    """
    from actbench.evaluation.kinds import check_decoder
    from actbench.store import find_run

    decoder = check_decoder(find_run(run, runs))

    from actbench.data.tokens.tokenizer import drops_characters
    from actbench.evaluation.generation import complete
    from actbench.evaluation.load import load_on_device
    from actbench.evaluation.zero_shot.scoring import Scorer

    if prompt.encode(errors="replace").decode() != prompt:
        raise BadInput(Problem("is not UTF-8", "PROMPT", hint="set the terminal's encoding to UTF-8"))
    scorer = Scorer(decoder, load_on_device(decoder), 1, literal_end_of_text)
    if decoder.recipe.corpus.source == "recall" and not set(prompt.split()) <= scorer.tokenizer.get_vocab().keys():
        numbers = f"numbers below {scorer.tokenizer.get_vocab_size()}"
        raise BadInput(Problem(f"{decoder.id} reads only {numbers}", "PROMPT", hint="separate them by spaces"))
    if drops_characters(scorer.tokenizer) and (unknown := [char for char in prompt if not scorer.tokens(char)]):
        message = f"the tokenizer of {decoder.id} has no token for {unknown[0]!r}"
        raise BadInput(Problem(message, "PROMPT", hint="leave that character out"))
    text = complete(scorer, prompt, (), max_tokens, temperature, seed)
    if as_json:
        print_json({"run": decoder.id, "prompt": prompt, "text": text})
    else:
        print(prompt + text)
