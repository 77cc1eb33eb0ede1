"""`loggos plan`: the commands make, what-if, measure, advise, observe, fit and forecast.

This module handles files, prompts and output; the logic is in `planner/`. The exit code is 0 if there is a plan, 1 if no plan
satisfies the intent (the user's file of load, latency and availability targets) or a running cluster could not absorb the loss
of a node, and 2 for invalid input.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
from typer.core import TyperCommand

from loggos.base.errors import ConfigError, InputError
from loggos.base.extras import missing_extra
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.exit_codes import warn
from loggos.cli.fleet.measure import measure
from loggos.cli.framework import DEFAULT_CHOICE, ClusterOption, JsonOption, command_group
from loggos.cli.json_values import dumps_finite
from loggos.cli.options import as_typed
from loggos.cli.plan_data import DAY_S, IN_DAYS, DataOptions, load_observation, report_findings, request_rate
from loggos.cli.plan_what_if import WhatIfCommand, what_if
from loggos.cli.tables import show
from loggos.client.resolver.target import Source
from loggos.lib.report_files import check_report_path, write_report
from loggos.lib.tabular.text import decode_text, read_small_text

if TYPE_CHECKING:
    from loggos.planner.advise.advice import Advice
    from loggos.planner.advise.requirements import Needs
    from loggos.planner.forecast.forecast import Forecast
    from loggos.planner.plan.make import Plan, Refusal
    from loggos.planner.report.blocks import Report
    from loggos.planner.report.figures import Outlook
    from loggos.planner.types import Estimate, Series

plan_app = command_group("Size a cluster, forecast its load, and choose services for an application.")

MONTH_S = 365.25 * 86_400 / 12
LOAD_FACTOR = 2.0
SEED = 1  # for the simulated futures, so that the same data always give the same plan
SeriesOption = Annotated[str | None, typer.Option("--series", help="The series to use, if the data has several")]
DataArgument = Annotated[str, typer.Argument(help="A table, Prometheus text, a saved API response, or a Prometheus URL")]
EveryOption = Annotated[
    str | None, typer.Option("--every", metavar="LENGTH[:RULE]", help="Resample the load, as in 1h:max or 15min:mean")
]
ReportOption = Annotated[Path | None, typer.Option("--report", help="Write a report to this .html or .md file")]
SampleOption = Annotated[bool, typer.Option("--sample", help="Print a sample input and exit")]


def require_plan_extra(load: Callable[[str], object] = importlib.import_module) -> None:
    """Raise ConfigError if the libraries of the extra `plan` are not installed."""
    for name in ("numpy", "scipy"):
        try:
            load(name)
        except ImportError:
            raise ConfigError(missing_extra("planning", "plan")) from None


def read_text(path: Path) -> str:
    """Return the text of a file, or of standard input for "-". Raises InputError if it cannot be read."""
    return decode_text(sys.stdin.buffer.read(), "standard input") if str(path) == "-" else read_small_text(path)


def renderer(path: Path) -> Callable[[Report], str]:
    """Return the HTML or Markdown renderer, according to the file's extension. Raises InputError for any other."""
    from loggos.planner.report import html, markdown

    kinds = {".html": html.render, ".htm": html.render, ".md": markdown.render}
    render = kinds.get(path.suffix.lower())
    if render is None:
        raise InputError(f"a report is .html or .md, not {path.name}: change its extension")
    return render


def check_report(path: Path | None) -> None:
    """Raise InputError or ConfigError if the requested report could not be written. Call this before the work begins."""
    if path is not None:
        renderer(path)
        check_report_path(path)


def save_report(report: Report, path: Path) -> None:
    """Render a report and write it to a file."""
    write_report(path, renderer(path)(report))
    warn(f"the report is in {path}")


class _MakeCommand(TyperCommand):
    """Takes --cluster without an address for the cluster that other commands use by default."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the command line. Typer has no options with an optional value."""
        pairs = zip(args, [*args[1:], "-"], strict=False)
        words = ["--own-cluster" if word == "--cluster" and value.startswith("-") else word for word, value in pairs]
        return super().parse_args(ctx, words)


@plan_app.command(cls=_MakeCommand)
def make(
    reading: DataOptions,
    intent: Annotated[Path | None, typer.Option(help="The intent, a TOML file; - is standard input")] = None,
    data: Annotated[str | None, typer.Option(help="Measured requests per second; their forecast replaces load.per_s")] = None,
    series: SeriesOption = None,
    every: EveryOption = None,
    report: ReportOption = None,
    per_node: Annotated[float | None, typer.Option(help="Without an intent: requests/s that saturate one machine")] = None,
    price: Annotated[
        list[str] | None,
        typer.Option(metavar="[NODE=]PRICE", help="Without an intent: monthly cost of one machine; with --cluster also by node"),
    ] = None,
    months: Annotated[float, typer.Option(help="Without an intent: months to plan ahead")] = 6.0,
    cluster: ClusterOption = DEFAULT_CHOICE,
    load: Annotated[float | None, typer.Option(help="With --cluster: predict CPU at this times the load [default: 2]")] = None,
    force: Annotated[bool, typer.Option(help="Forecast beyond twice the history, or twice the load")] = False,
    as_json: JsonOption = False,
    sample: SampleOption = False,
    own_cluster: Annotated[bool, typer.Option("--own-cluster", hidden=True)] = False,
) -> None:
    """Size a cluster from a file of load and targets (the intent), or from the history of a running cluster.

    Example: loggos plan make --cluster 127.0.0.1:2181

    Example: loggos plan make --sample > intent.toml

    Example: loggos plan make --intent intent.toml --report plan.html
    """
    require_plan_extra()
    from loggos.planner.advise.sample import SAMPLE_INTENT

    if sample:
        print(SAMPLE_INTENT, end="")
        return
    check_report(report)
    has_input = any(each is not None for each in (intent, per_node, data, series, every)) or bool(reading.server_options)
    if has_input and (own_cluster or cluster.source is Source.ARGUMENT or load is not None):
        raise InputError("--cluster and --load plan from the cluster's own history: leave out the intent and the data")
    if not has_input and (own_cluster or cluster.is_named or load is not None or cluster.profile is not None):
        if reading.csv:
            warn("--csv has no effect on the plan for a running cluster: it describes the file in --data")
        raise typer.Exit(
            make_from_cluster(cluster, months, LOAD_FACTOR if load is None else load, force, report, as_json, price or ())
        )
    text, where = intent_text(intent, per_node, machine_price(price or (), intent), months)
    if data is None and reading.server_options:
        raise InputError(f"{reading.server_options}: only for a Prometheus server: pass --data http://HOST:PORT, or remove it")
    if data is None and (series is not None or every is not None or force):
        option = "--series" if series is not None else "--every" if every is not None else "--force"
        raise InputError(f"{option}: only for the forecast of measured data: name them with --data, or leave that out")
    raise typer.Exit(make_from_intent(text, where, data, reading, series, every, per_node, force, report, as_json))


def make_from_cluster(
    cluster: ClusterChoice, months: float, load: float, force: bool, report: Path | None, as_json: bool, price: Sequence[str] = ()
) -> int:
    """Print the plan for a running cluster, and return the exit code."""
    from loggos.cli.fleet.plan import plan_cluster, show_report
    from loggos.cli.fleet.text import print_json
    from loggos.operations.capacity import report as of_cluster

    plan = plan_cluster(cluster, months, load, force, price)
    described = of_cluster.report(plan)
    if report is not None:
        save_report(described, report)
    if as_json:
        print_json(plan)
    else:
        show_report(described)
    return 0 if plan.fits else 1


def make_from_intent(
    text: str,
    where: str,
    data: str | None,
    reading: DataOptions,
    series: str | None,
    every: str | None,
    per_node: float | None,
    force: bool,
    report: Path | None,
    as_json: bool,
) -> int:
    """Print the plan for the intent `text`, with the forecast of the load in `data` if there is one. Return the exit code."""
    from loggos.planner.plan.intent import parse
    from loggos.planner.plan.make import Refusal, plan_text
    from loggos.planner.plan.quick_intent import describe_assumptions
    from loggos.planner.report import json_output, of_plan

    peak, source, outlook, today = None, "", None, None
    if data is not None:
        wanted = parse(text, where)
        found = load_observation(data, reading, as_json)
        ahead_s = (max(wanted.horizon_months * MONTH_S, DAY_S), wanted.lead_time_days * DAY_S)
        load = request_rate(found, series, every, as_json)
        peak, source, outlook = forecast_peak(load, *ahead_s, force, as_json)
        today = outlook.today
        if per_node is not None:
            outlook = outlook._replace(findings=(describe_assumptions(per_node), *outlook.findings))
    answer = plan_text(text, where, peak, source, today)
    if report is not None:
        save_report(of_plan.report(answer, outlook), report)
    if as_json:
        print(dumps_finite(json_output.plan_to_dict(answer)))
    else:
        show_plan(answer, outlook)
    return 1 if isinstance(answer, Refusal) else 0


def machine_price(texts: Sequence[str], intent: Path | None) -> float:
    """Return the last --price of a plan without a cluster, or 1. Raises InputError."""
    if texts and intent is not None:
        warn(f"--price has no effect with an intent: write price_per_month in {intent}")
    try:
        return float(texts[-1]) if texts else 1.0
    except ValueError:
        raise InputError(
            f"--price {texts[-1]}: must be a number, such as 40; only a plan with --cluster takes NODE=PRICE"
        ) from None


def intent_text(intent: Path | None, per_node: float | None, price: float, months: float) -> tuple[str, str]:
    """Return the planner's TOML input (the intent) and the name of its source.

    The text is read from the file `intent`, or generated from one machine's capacity `per_node` (requests/s) and its price.
    """
    from loggos.planner.plan.quick_intent import quick_intent

    if intent is not None and per_node is None:
        return read_text(intent), str(intent)
    if intent is None and per_node is not None:
        return quick_intent(per_node, price, months), "--per-node"
    raise InputError(
        "name the intent with --intent FILE (--sample prints one to begin with), or the capacity of one machine with --per-node,"
        " or a running cluster with --cluster"
    )


def show_plan(answer: Plan | Refusal, outlook: Outlook | None = None) -> None:
    """Print a capacity plan with its reasons and alternatives, or the reasons why there is none."""
    from loggos.planner.plan.formatting import format_number
    from loggos.planner.plan.make import Refusal
    from loggos.planner.report import growth, of_plan
    from loggos.planner.report.blocks import BulletList, Paragraph, Table

    print(of_plan.question(answer.intent))
    if isinstance(answer, Refusal):
        print("No plan satisfies this:")
        print("\n".join(f"  {line}" for line in answer.why))
        print("What nearly does:" if answer.nearly else "Nothing that was tried does; the cause above must go first.")
        print("\n".join(f"  {line}" for line in answer.nearly))
        return
    print(of_plan.answer_text(answer))
    print(f"The load, {format_number(answer.expected.middle.per_s)} requests/s, is {answer.expected.source}.")
    if (ahead := growth.growth_schedule(answer, outlook)) is not None:
        print(growth.describe_schedule(answer, ahead))
    for block in of_plan.reason_blocks(answer):
        match block:
            case Paragraph(text):
                print(text)
            case BulletList(lines):
                print("\n".join(f"- {line}" for line in lines))
            case Table(columns, rows):
                show("", columns, rows)
    options = of_plan.alternatives_table(answer)
    show("Alternatives, least regret first", options.columns, options.rows)
    for claim, evidence, agrees in of_plan.crosscheck_list(answer).shown:
        if agrees is False:
            print(f"A rule disagrees: {claim}: {evidence}")
    print("Measure next:")
    print("\n".join(f"- {line}" for line in of_plan.measure_next(answer, outlook)))


plan_app.command("what-if", cls=WhatIfCommand)(what_if)
plan_app.command()(measure)


@plan_app.command()
def advise(
    needs: Annotated[Path | None, typer.Option(help="The needs, a TOML file; - is standard input")] = None,
    report: ReportOption = None,
    as_json: JsonOption = False,
    sample: SampleOption = False,
) -> None:
    """Recommend services and a configuration for an application, with their trade-offs.

    On a terminal and without --needs, the command asks questions.

    Example: loggos plan advise --needs needs.toml
    """
    require_plan_extra()
    from loggos.planner.advise.advice import advise as give_advice
    from loggos.planner.advise.requirements import parse
    from loggos.planner.advise.sample import SAMPLE_NEEDS
    from loggos.planner.report import json_output as plain
    from loggos.planner.report import of_advice

    if sample:
        print(SAMPLE_NEEDS, end="")
        return
    check_report(report)
    if needs is None and sys.stdin.isatty():
        wanted = prompt_for_needs()
    else:
        path = needs or Path("-")
        wanted = parse(read_text(path), str(path) if str(path) != "-" else "standard input")
    advice = give_advice(wanted)
    if report is not None:
        save_report(of_advice.report(advice), report)
    if as_json:
        print(dumps_finite(plain.advice_to_dict(advice)))
    else:
        show_advice(advice)
    raise typer.Exit(0 if advice.meets else 1)


def prompt_for_needs(prompt: Callable[..., str] = typer.prompt) -> Needs:
    """Ask the user about an application's requirements, repeating each question until its answer is valid, and return them."""
    from loggos.planner.advise.questionnaire import QUESTIONS, needs_from_answers, parse_answer

    answers: dict[str, str] = {}
    for question in QUESTIONS:
        while question.when(answers):
            answers[question.key] = prompt(f"{question.text}{format_choices(question.choices)}", default=question.default)
            try:
                parse_answer(question, answers[question.key])
                break
            except InputError as error:
                warn(str(error))
    return needs_from_answers(answers)


def format_choices(named: Sequence[str]) -> str:
    """Return the allowed answers to a question as " (a, b)" for its prompt, or "" if there are none or more than five."""
    return f" ({', '.join(named)})" if named and len(named) < 6 else ""


def show_advice(advice: Advice) -> None:
    """Print the recommended placements of voting nodes across regions, and whether each service suits the application."""
    from loggos.planner.plan.formatting import format_number

    print(advice.summary)
    if advice.layouts:
        rows = [
            (
                layout.describe(advice.needs.regions),
                format_number(layout.write_home_ms, "ms"),
                format_number(layout.write_far_ms, "ms"),
                layout.survives,
                f"{layout.availability:.7g}",
            )
            for layout in advice.layouts
        ]
        show("Voters, the recommended layout first", ("layout", "write, home", "write, far", "survives", "available"), rows)
    for verdict in advice.verdicts:
        instead = f"; today: {verdict.instead}" if verdict.instead else ""
        print(f"\n{verdict.service.name} ({verdict.service.state}): {verdict.answer}{instead}")
        named = (("why", verdict.why), ("configure", verdict.configure), ("given up", verdict.give_up))
        for name, lines in (*named, ("beyond it", verdict.limits), ("measure", verdict.measure)):
            print("\n".join(f"  {name}: {line}" for line in lines), end="\n" if lines else "")


def forecast_peak(series: Series, horizon_s: float, lead_s: float, force: bool, quiet: bool) -> tuple[Estimate, str, Outlook]:
    """Forecast a measured load for `horizon_s` seconds beyond the lead time `lead_s`.

    Return the expected peak, a sentence on how it was forecast, and the history and forecast for the report's charts.
    """
    from loggos.planner.forecast.forecast import estimate_peak
    from loggos.planner.forecast.forecast import forecast as make_forecast
    from loggos.planner.observe.findings import format_time
    from loggos.planner.report.figures import Outlook
    from loggos.planner.report.growth import peaks_from_paths

    found = make_forecast(series, horizon_s, seed=SEED, lead_s=lead_s, force=force)
    report_findings(found.findings, quiet)
    peak = estimate_peak(found.paths, found.median.times_s, 0.95).range
    low, high = found.intervals[max(found.intervals)]
    times = found.median.times_s.tolist()
    ahead = zip(times, found.median.values.tolist(), low.values.tolist(), high.values.tolist(), strict=True)
    history = [(at, value) for at, value in zip(series.times_s.tolist(), series.values.tolist(), strict=True) if value == value]
    source = f"forecast of {series.name} from {len(series.values):,} points of {series.source or 'the data'} by {found.model}"
    tested = next((score for score in found.scores if score.model == found.model), None)
    if tested is not None:
        source += f", whose error was {tested.mase:.2f} of the seasonal naive one's in training, over {tested.origins} origins"
    messages = [str(finding) for finding in found.findings]
    later = peaks_from_paths(found.median.times_s, found.paths)
    return peak, source, Outlook(history, list(ahead), lambda at: format_time(at)[:10], messages, later)


@plan_app.command()
def observe(reading: DataOptions, data: DataArgument, as_json: JsonOption = False) -> None:
    """Summarise measured time series, and report anomalies in them.

    Example: loggos plan observe requests.csv
    """
    require_plan_extra()
    from loggos.planner.observe.cleaning import counter_resets
    from loggos.planner.observe.findings import format_time, series_label

    found = load_observation(data, reading)
    resets = counter_resets(found)
    report_findings(resets, quiet=False)
    rows = []
    for series in found.series:
        first, last = format_time(float(series.times_s[0])), format_time(float(series.times_s[-1]))
        spread = (f"{series.values.min():,.4g}", f"{series.values.mean():,.4g}", f"{series.values.max():,.4g}")
        rows.append((series_label(series.name, series.labels), series.unit, f"{len(series.values):,}", first, last, *spread))
    columns = ("series", "unit", "points", "first", "last", "lowest", "mean", "highest")
    if as_json:
        messages = (*found.findings, *resets)
        findings = [{"kind": f.kind, "severity": f.severity, "what": f.what, "where": f.where} for f in messages]
        print(dumps_finite({"series": [dict(zip(columns, row, strict=True)) for row in rows], "findings": findings}))
    else:
        show(data, columns, rows)


@plan_app.command()
def fit(
    data: Annotated[Path, typer.Argument(help="Two columns: load (users, threads, nodes) and throughput per second")],
    at: Annotated[list[float] | None, typer.Option(help="Predict at this load; may be repeated")] = None,
    force: Annotated[bool, typer.Option(help="Predict beyond twice the largest measured load")] = False,
    as_json: JsonOption = False,
) -> None:
    """Fit the universal scalability law to a load test, and predict throughput.

    Example: loggos plan fit loadtest.csv --at 64
    """
    require_plan_extra()
    from loggos.planner.fit.fit import fit as fit_models
    from loggos.planner.fit.models import AMDAHL, USL
    from loggos.planner.observe.loadtest import read_points

    law = fit_models([USL, AMDAHL], read_points(data))
    predicted = {f"{load:g}": law.predict(load, force) for load in at or []}
    if as_json:
        answer: dict[str, Any] = {"model": law.model.name, "words": law.words, "r_squared": law.r_squared}
        answer["parameters"] = {name: value._asdict() for name, value in law.parameters.items()}
        answer["predictions"] = {load: value._asdict() for load, value in predicted.items()}
        print(dumps_finite(answer))
        return
    print(law.words)
    print("\n".join(f"{name} {value}" for name, value in law.parameters.items()))
    print("\n".join(f"at {load}: {value}" for load, value in predicted.items()), end="\n" if predicted else "")


@plan_app.command("forecast")
def forecast_command(
    reading: DataOptions,
    data: DataArgument,
    series: SeriesOption = None,
    every: EveryOption = None,
    months: Annotated[float, typer.Option(help="Months to forecast, after the lead time")] = 3.0,
    lead_days: Annotated[float, IN_DAYS.option(help="Time from ordering a node until it serves")] = as_typed("14d"),
    force: Annotated[bool, typer.Option(help="Forecast beyond twice the history")] = False,
    as_json: JsonOption = False,
    maximum: Annotated[
        float | None, typer.Option("--max", help="Upper bound of the series; by default 100 for a percentage, 1 for a ratio")
    ] = None,
) -> None:
    """Forecast a measured load with intervals, and the peak that capacity must cover.

    Example: loggos plan forecast requests.csv --months 6
    """
    require_plan_extra()
    from loggos.planner.forecast.forecast import forecast as make_forecast

    measured = load_observation(data, reading, as_json)
    load = request_rate(measured, series, every, as_json, others=True)
    found = make_forecast(load, months * MONTH_S, seed=SEED, lead_s=lead_days * DAY_S, force=force, maximum=maximum)
    report_findings(found.findings, as_json)
    show_forecast(found, as_json)


def show_forecast(found: Forecast, as_json: bool) -> None:
    """Print a forecast's summary and the backtest scores of its models."""
    if as_json:
        peak: dict[str, object] = {"at_s": found.peak.at_s, "range": found.peak.range._asdict()}
        peak["hold"] = found.peak.hold._asdict()
        peak["measured"] = found.measured._asdict() if found.measured else None
        scores = [{"model": score.model, "mase": score.mase} for score in found.scores]
        answer = {"model": found.model, "beats_naive": found.beats_naive, "peak": peak, "scores": scores}
        print(dumps_finite(answer | {"unit": found.median.unit}))
        return
    print(found.summary())
    rows = [(score.model, f"{score.mase:.3f}", str(score.origins)) for score in found.scores]
    show("Backtest: mean absolute scaled error, less is better", ("model", "MASE", "origins"), rows)
