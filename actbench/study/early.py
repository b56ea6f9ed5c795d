"""The table that a study prints when one of its models is trained, while other runs are still to come."""

from dataclasses import replace

from actbench.analysis.results import Results
from actbench.report.numbers import join
from actbench.report.tables.comparisons import differences_table
from actbench.report.tables.table import Table


def early_table(results: Results, model: str) -> Table:
    """Returns the differences in validation loss of the model with this recipe name.

    They are corrected for the comparisons that the study still plans, so its end cannot take a verdict back.
    """
    table = differences_table(
        [each for each in results.pretraining if results.first_run(each.setup).recipe.name == model]
    )
    if long_models := [long for long, short in results.plan.first_looks.items() if short == model]:
        return replace(table, title=f"Early result for {join(long_models)}, from short runs. {table.title}")
    return table
