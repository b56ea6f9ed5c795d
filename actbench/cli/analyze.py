"""`actbench analyze`: inspect the models of finished runs.

Results are grouped into variants. A variant is a set of runs with the same settings and activation, one per seed.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from actbench.cli.options import (
    PUBLISHED,
    CorpusOption,
    JsonOption,
    RunsArgument,
    RunsOption,
    check_corpus_is_given,
    find_runs_of_kind,
    parse_seeds,
    runs_or_imports,
    shared_options,
)
from actbench.cli.output import TableOption, beside, print_tables, write_table
from actbench.errors import BadInput, Problem
from actbench.files import RUNS
from actbench.messages import log

if TYPE_CHECKING:
    from actbench.analysis.cohorts import Variant
    from actbench.evaluation.inspection.measurements import Analysis
    from actbench.store import Run

app = typer.Typer(no_args_is_help=True, help="Inspect trained models.")

SequencesOption = Annotated[
    int | None,
    typer.Option(
        min=1,
        help="Number of sequences, spread over the corpus. "
        "Default: 256, or for hf:MODEL as many as fit in 8,192 tokens.",
    ),
]


@dataclass(frozen=True)
class AnalysisOptions:
    """The options of every analysis of runs."""

    run: RunsArgument
    output: Annotated[
        Path | None, typer.Option("-o", "--output", metavar="FILE", help="The figure: an .svg, .png or .pdf file.")
    ] = None
    table: TableOption = None
    runs: RunsOption = RUNS
    as_json: JsonOption = False


@app.command()
@shared_options
def rank(options: AnalysisOptions) -> None:
    """Measure the rank of the feed-forward weight matrices in each layer.

    Reports three measures: effective rank, stable rank, and the share of singular values above 1% of the largest. For
    runs trained with logging.ranks, it also plots the ranks over training, in a file whose name ends in -training.
    --json has their values.

    Example: actbench analyze rank bert-nano-local-gelu-s0 bert-nano-local-raf-s0 -o rank.svg
    """
    _analyze("rank", options)


@app.command()
@shared_options
def similarity(options: AnalysisOptions, corpus: CorpusOption = None, sequences: SequencesOption = None) -> None:
    """Plot the cosine similarity of hidden states between layers, as a heat map.

    A second figure, with the suffix -adjacent, shows the similarity of each layer to the next.

    Example: actbench analyze similarity gpt-nano-gelu-s0 gpt-nano-poly_norm-s0 -o similarity.svg
    """
    _analyze("similarity", options, corpus, sequences)


@app.command()
@shared_options
def activity(options: AnalysisOptions, corpus: CorpusOption = None, sequences: SequencesOption = None) -> None:
    """Measure active neurons, max activation, dead neurons and gradient norms in each layer.

    A second figure, with the suffix -units, shows active neurons and max activation. To analyse a published model, give
    hf:MODEL and --corpus.

    Example: actbench analyze activity gpt-nano-gelu-s0 gpt-nano-poly_norm-s0 -o activity.svg
    """
    _analyze("activity", options, corpus, sequences)


@app.command()
@shared_options
def coefficients(options: AnalysisOptions) -> None:
    """Plot the coefficients of learnable activations over training, for each layer.

    Example: actbench analyze coefficients bert-nano-local-raf-s0 -o coefficients.svg
    """
    from actbench.analysis.cohorts import cohorts, named_variants
    from actbench.evaluation.kinds import check_trained
    from actbench.report.figures.coefficients import coefficients_table, plot_coefficients, trajectories

    output = options.output or Path("coefficients.svg")
    variants = named_variants(cohorts(find_runs_of_kind(options.run, options.runs, check_trained)))
    paths = trajectories({name: variant.runs.values() for name, variant in variants.items()})
    plot_coefficients(paths, output)
    table = coefficients_table(paths)
    write_table(table, options.table)
    print_tables([table], [output], options.as_json, {"trajectories": [path._asdict() for path in paths]})


@app.command()
def approximation(
    targets: Annotated[
        str,
        typer.Option(
            help="Target functions, comma-separated: square, sine, runge (of x), product, ripple (of x and y)."
        ),
    ] = "square,sine,ripple",
    activations: Annotated[
        str, typer.Option(help="Activations, comma-separated.")
    ] = "relu,gelu,poly_relu,poly_norm,raf",
    sizes: Annotated[str, typer.Option(help="Parameter counts of the networks, comma-separated.")] = "16,32,64,128",
    seeds: Annotated[str, typer.Option(help="Initialisation seeds, as in 0-4 or 0,1,7.")] = "0-4",
    output: Annotated[Path, typer.Option("-o", "--output", metavar="FILE", help="An .svg, .png or .pdf file.")] = Path(
        "approximation.svg"
    ),
    table: TableOption = None,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Fit smooth functions with small networks, and estimate how each activation's error scales with network size.

    Networks have one hidden layer and equal parameter counts across activations. Fits are stored and reused.
    --json and --table fits.csv also give the errors at each size.

    Example: actbench analyze approximation --targets square --activations relu,poly_relu --sizes 16,32,64 --seeds 0-4
    """
    from actbench.activations.notation import split_activations
    from actbench.analysis.approximation import check_request, fit_once
    from actbench.config.approximation import MAX_PARAMETERS, ApproximationSection
    from actbench.report.approximation import approximation_table, plot_approximation
    from actbench.report.figures.drawing import figure_format

    def words(text: str) -> tuple[str, ...]:
        return tuple(dict.fromkeys(split_activations(text)))

    figure_format(output)
    wrong = [word for word in words(sizes) if not word.isdecimal() or not 0 < int(word) <= MAX_PARAMETERS]
    if wrong:
        raise BadInput([Problem(f"'{word}' is not a valid size", "--sizes", hint="1 to 2000") for word in wrong])
    request = ApproximationSection(
        targets=words(targets),
        activations=words(activations),
        sizes=tuple(map(int, words(sizes))),
        seeds=tuple(parse_seeds(seeds)),
    )
    check_request(request)
    fits = [fit_once(*combination, request.seeds, runs) for combination in request.combinations]
    plot_approximation(fits, output)
    slopes = approximation_table(fits)
    write_table(slopes, table)
    print_tables([slopes], [output], as_json)


def _analyze(
    analysis: Analysis, options: AnalysisOptions, corpus: list[str] | None = None, sequences: int | None = None
) -> None:
    """Analyses the runs, draws the figures, and prints the tables."""
    if analysis != "rank":
        check_corpus_is_given(options.run, corpus)
    models = _models(options)
    analysed = list(models.values())
    if analysis != "rank" and not corpus:
        _check_one_corpus(analysed)

    from actbench.evaluation.evaluate import evaluate
    from actbench.evaluation.inspection.measurements import BATCH_TOKENS, SEQUENCES, plan_analysis
    from actbench.evaluation.load import has_untrained_head
    from actbench.report import inspection
    from actbench.report.figures.drawing import figure_format

    output = options.output or Path(f"{analysis}.svg")
    figure_format(output)
    # Maxima and the share of dead neurons depend on the number of tokens, so all models use one sequence length.
    length = min(run.recipe.batch.length for run in analysed)
    if sequences is None and any(reference.startswith(PUBLISHED) for reference in options.run):
        sequences = max(1, BATCH_TOKENS // length)

    def measured(kind: Analysis, runs: list[Run]) -> dict[str, Variant]:
        plans = [plan_analysis(run, kind, corpus, options.runs, sequences or SEQUENCES, length) for run in runs]
        return inspection.variants_by_model_name(evaluate(plans), {run.id: name for name, run in models.items()})

    variants = measured(analysis, analysed)
    figures = _draw(analysis, variants, output)
    tables = [inspection.analysis_table(variants, by_layer=True)]
    write_table(tables[0], options.table)
    more = {"results": _findings(variants)}
    if analysis == "rank":
        more["training"] = history = inspection.rank_history(analysed)
        if history:
            figures.append(beside(output, "training"))
            inspection.plot_rank_history(history, analysed, figures[-1])
    if analysis == "activity":
        for run in filter(has_untrained_head, analysed):
            log.info(f"{run.id} has no masked-LM head, so nothing that needs its loss is measured")
        units = measured("units", [run for run in analysed if not has_untrained_head(run)])
        more["units"] = _findings(units)
        if units:
            figures += _draw("units", units, beside(output, "units"))
            tables += [inspection.analysis_table(units, by_layer=by_layer) for by_layer in (True, False)]
            write_table(tables[1], options.table and beside(options.table, "units"))
    print_tables(tables, figures, options.as_json, more)


def _models(options: AnalysisOptions) -> dict[str, Run]:
    """Returns the runs to analyse, keyed by ID. A published model is imported, and keyed by its hf:MODEL argument."""
    from actbench.evaluation.kinds import check_pretrained

    published = [reference for reference in options.run if reference.startswith(PUBLISHED)]
    others = [reference for reference in options.run if reference not in published]
    models = {run.id: run for run in find_runs_of_kind(others, options.runs, check_pretrained)}
    for reference in published:
        (run,) = runs_or_imports([reference], options.runs, check_pretrained)
        if any(run.id == other.id for other in models.values()):
            log.info(f"{reference} is the same model as another argument, so it is listed only once")
        else:
            models[reference] = run
    return models


def _check_one_corpus(runs: list[Run]) -> None:
    """Raises BadInput if the runs' held-out data are from different corpora, so that results are not comparable."""
    run_of = {}
    for run in runs:
        data: Mapping[str, Any] = run.info["data"]
        if "corpus" in data:  # a published model has none
            run_of[_contents(data["corpus"])] = run.id
    if len(run_of) > 1:
        first, second, *_ = run_of.values()
        message = f"{first} and {second} were trained on different corpora, so their held-out data differ"
        raise BadInput(Problem(message, hint="give one corpus for all with --corpus, or analyse them one by one"))


def _contents(corpus: Mapping[str, Any]) -> tuple[object, ...]:
    """Returns a key that identifies a recorded corpus by its contents, regardless of where its files are."""
    files = frozenset(file["sha256"] for file in corpus.get("files", ()))
    parts = frozenset(map(_contents, corpus.get("parts", ())))
    return corpus.get("source"), corpus.get("dataset"), corpus.get("subset"), files, parts


def _draw(analysis: Analysis, variants: dict[str, Variant], output: Path) -> list[Path]:
    from actbench.report.figures.colours import variant_colours
    from actbench.report.inspection import ANALYSES

    files = []
    for suffix, plot in ANALYSES[analysis].figures.items():
        files.append(output.with_stem(output.stem + suffix))
        plot(variants, variant_colours(variants.items()), files[-1])
    return files


def _findings(variants: dict[str, Variant]) -> list[dict[str, object]]:
    from actbench.report.inspection import results

    rows: list[dict[str, object]] = []
    for name, variant in variants.items():
        for run, findings in zip(variant.ids, results(variant, dict), strict=True):
            rows.append({"activation": name, "run": run, **findings})
    return rows
