// Ranks the sections of Zensical's index with MiniSearch. docs/decisions/project.md says why the theme's own search is not used.
(() => {
  const SITE = new URL(".", document.currentScript.src);
  const RESULTS_MAX = 20;
  const EXCERPT_CHARS = 200;
  // Most readers search for a task, and few for the reasons of a design.
  const PART_WEIGHTS = { "Get started": 0.9, Guides: 1, Reference: 0.6, Internals: 0.3, Contents: 0.1 };
  const STOP_WORDS = new Set("a an and are can do does for how i in is it my of on the to what when where with".split(" "));
  // Common words for which the manual has another.
  const SYNONYMS = new Map(Object.entries({
    app: "application", apps: "application", config: "configuration", db: "database", env: "environment",
    k8s: "kubernetes", postgres: "postgresql", ssl: "tls",
  }));

  const dialog = document.getElementById("search-dialog");
  const [input, status, list] = dialog.children;
  let index;

  // A compound also counts as one word, so that "failover" finds "fail-over", and "disk_full" finds that name first.
  function tokenize(text) {
    const compounds = text.match(/[\p{L}\d]+(?:[-_][\p{L}\d]+)*/gu) ?? [];
    return compounds.flatMap((word) => (/[-_]/.test(word) ? [word.replace(/[-_]/g, ""), ...word.split(/[-_]/)] : word));
  }

  function processTerm(term) {
    const word = term.toLowerCase();
    return STOP_WORDS.has(word) ? null : stemmer(SYNONYMS.get(word) ?? word);
  }

  function plainText(html) {
    return Object.assign(document.createElement("template"), { innerHTML: html }).content.textContent;
  }

  function loadScript(path) {
    return new Promise((onload, onerror) => {
      document.head.append(Object.assign(document.createElement("script"), { src: new URL(path, SITE), onload, onerror }));
    });
  }

  async function buildIndex() {
    await Promise.all(["search.js", "scripts/minisearch.js", "scripts/stemmer.js"].map(loadScript));
    const fields = ["title", "page", "text"];
    const built = new MiniSearch({ fields, storeFields: ["location", "path", "title", "text"], tokenize, processTerm });
    const sections = __index.items.map((item, id) => (
      { ...item, id, title: plainText(item.title), page: item.path.at(-1), text: plainText(item.text) }
    ));
    await built.addAllAsync(sections, { chunkSize: 200 });
    return built;
  }

  function excerpt({ text, terms }) {
    const matches = (sentence) => new Set(tokenize(sentence).map(processTerm).filter((term) => terms.includes(term))).size;
    const best = text.split(/(?<=\.)\s/).reduce((one, other) => (matches(other) > matches(one) ? other : one));
    return best.length > EXCERPT_CHARS ? `${best.slice(0, EXCERPT_CHARS)}…` : best;
  }

  function element(tag, ...children) {
    const made = document.createElement(tag);
    made.append(...children);
    return made;
  }

  function listItem(result) {
    const link = element("a", element("small", result.path.join(" › ")), element("strong", result.title), excerpt(result));
    link.href = new URL(result.location, SITE);
    return element("li", link);
  }

  async function showResults() {
    const results = (await index).search(input.value, {
      boost: { title: 2 },
      boostDocument: (id, term, { path }) => PART_WEIGHTS[path[0]] ?? 1,
      prefix: (term, position, terms) => position === terms.length - 1, // the last word may be unfinished
    });
    list.replaceChildren(...results.slice(0, RESULTS_MAX).map(listItem));
    status.textContent = input.value && `${results.length ? "Results" : "No results"} for “${input.value}”`;
  }

  function open(event) {
    event.preventDefault();
    dialog.showModal();
    index ??= buildIndex();
    status.textContent = "Loading…";
    index.then(showResults, () => (status.textContent = "Cannot load the search index. Build the site again."));
  }

  document.getElementById("search-button").addEventListener("click", open);
  document.addEventListener("keydown", (event) => event.key === "/" && !dialog.open && open(event));
  input.addEventListener("input", showResults);
  input.addEventListener("keydown", async (event) => {
    if (event.key !== "Enter" || event.isComposing) return; // an input method uses Enter to confirm a word
    event.preventDefault();
    await showResults(); // the index may still be loading
    if (dialog.open) list.querySelector("a")?.click();
  });
  dialog.addEventListener("click", ({ target }) => (target === dialog || target.closest("a")) && dialog.close());
})();
