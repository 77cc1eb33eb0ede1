// <time-chart data-chart="JSON"> draws a Chart of charts.py with uPlot.

const HEIGHT = 170;
const COLOURS = 7;
const POWERS_OF_TWO = Array.from({ length: 56 }, (_, exponent) => 2 ** exponent);
// For each step between ticks, in seconds: the label, and what is added where the year, the month or the day changes.
const TIME_LABELS = [
  [86_400 * 28, "{MMM} {YYYY}", null, null, null, null, null, null, 1],
  [86_400, "{D} {MMM}", null, null, null, null, null, null, 1],
  [60, "{HH}:{mm}", null, null, null, null, null, null, 1],
  [0.001, "{HH}:{mm}:{ss}", null, null, null, null, null, null, 1],
];
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

function format(value, unit, isTick) {
  if (value == null) return "–";
  if (!unit.startsWith("bytes")) return `${compact.format(value)} ${isTick && unit === "cores" ? "" : unit}`.replace(" /", "/").trim();
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), 5);
  return `${Number((value / 1024 ** power).toPrecision(3))} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}${isTick ? "" : unit.slice(5)}`;
}

class TimeChart extends HTMLElement {
  static observedAttributes = ["data-chart"];
  #plot;
  #resizes = new ResizeObserver(() => requestAnimationFrame(() => this.#plot?.width === this.clientWidth || this.draw()));

  connectedCallback() {
    this.#resizes.observe(this);
  }

  disconnectedCallback() {
    this.#resizes.disconnect();
    this.#plot?.destroy();
    this.#plot = undefined;
  }

  attributeChangedCallback(_, before, after) {
    if (this.#plot && before !== after) this.draw();
  }

  draw() {
    if (!this.isConnected) return;
    const { unit, series } = JSON.parse(this.dataset.chart);
    const data = uPlot.join(series.map(({ points }) => [points.map(([time]) => time), points.map(([, value]) => value)]));
    const axis = { stroke: this.#colour("--soft"), font: "11px system-ui", ticks: { show: false } };
    const values = (_, ticks) => ticks.map((tick) => format(tick, unit, true));
    const steps = unit.startsWith("bytes") ? { incrs: POWERS_OF_TWO } : {};
    const options = {
      width: this.clientWidth,
      height: HEIGHT,
      cursor: { y: false, drag: { x: false } },
      legend: { markers: { width: 1, fill: (plot, index) => plot.series[index].stroke() } },
      scales: { y: { range: (_, low, high) => [0, high > 0 ? high * 1.1 : 1] } },
      axes: [
        { ...axis, size: 26, space: 70, grid: { show: false }, values: TIME_LABELS },
        { ...axis, ...steps, size: 58, grid: { stroke: this.#colour("--rule"), width: 1 }, values },
      ],
      series: [{ value: "{D} {MMM} {HH}:{mm}:{ss}" }, ...series.map((each, index) => this.#line(each, index, unit, series.length))],
    };
    this.#plot?.destroy();
    this.#plot = new uPlot(options, data, this);
  }

  #line({ name, points, is_dashed }, index, unit, count) {
    const stroke = this.#colour(`--series-${index % COLOURS}`);
    return {
      label: name,
      stroke,
      fill: count === 1 ? stroke.replace(")", ", 0.1)") : undefined,
      width: 1.6,
      dash: is_dashed ? [5, 4] : undefined,
      points: { show: false },
      value: (_, value, __, cursor) => format(cursor == null ? points.at(-1)?.[1] : value, unit),
    };
  }

  // A canvas cannot use CSS variables, so the browser resolves them on a property that has no effect here.
  #colour(variable) {
    this.style.caretColor = `var(${variable})`;
    return getComputedStyle(this).caretColor;
  }
}

const redraw = () => document.querySelectorAll("time-chart").forEach((chart) => chart.draw());
addEventListener("themechange", redraw);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
customElements.define("time-chart", TimeChart);
