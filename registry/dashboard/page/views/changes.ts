// The view of recent changes, and of one change with its diffs and the command that undoes it.
import type { FieldChange } from "#agent/api/operator/audit.ts";
import type {
  ChangePage,
  ChangeRow,
  ChangesPage,
  ResourceDiff,
} from "#agent/api/operator/page-views.ts";
import { addressOf, addressWith, go, link } from "#registry/dashboard/page/ui/address.ts";
import { type Child, h } from "#registry/dashboard/page/ui/dom.ts";
import { timeText } from "#registry/dashboard/page/ui/format.ts";
import {
  backLink,
  badge,
  changeLink,
  copyable,
  dataUrl,
  facts,
  listOrDetail,
  remarks,
  resourceLink,
  twoLines,
  when,
} from "#registry/dashboard/page/ui/parts.ts";
import { Table } from "#registry/dashboard/page/ui/table.ts";
import type { Source, ViewKind } from "#registry/dashboard/page/ui/view.ts";

export const CHANGES: ViewKind = {
  path: "changes",
  title: "Changes",
  about: "The audit, newest first. Open a version for its diff and the command that undoes it.",
  open: (closed) => listOrDetail("version", changeList(), changeDetail(), closed),
};

function linesCell({ lines, lineCount }: ChangeRow): HTMLElement {
  const more =
    lineCount > lines.length ? h("small", {}, `and ${lineCount - lines.length} more`) : undefined;
  return h("span", { class: "lines" }, ...lines.map((line) => h("span", {}, line)), more);
}

/** `nowMs` gives the server's time. */
export const changeTable = (nowMs: () => number, empty: string): Table<ChangeRow> =>
  new Table({
    caption: "Changes",
    columns: [
      { title: "Version", cell: (one) => h("span", { class: "word" }, changeLink(one)) },
      { title: "Change", cell: linesCell },
      { title: "Author", cell: (one) => one.user },
      { title: "Time", cell: (one) => when(one.atMs, nowMs()) },
    ],
    keyOf: ({ version }) => String(version),
    empty,
  });

function changeList(): Source<ChangesPage> {
  let nowMs = 0;
  const table = changeTable(() => nowMs, "Nothing found");
  const text = h("input", {
    type: "search",
    placeholder: "Resource or author",
    "aria-label": "Search changes",
  });
  const all = h("input", { type: "checkbox" });
  const search = h("button", { type: "submit", class: "quiet-button" }, "Search");
  const controls = h(
    "form",
    { class: "tools" },
    text,
    search,
    h("label", {}, all, " Include automatic changes"),
  );
  const submit = (event: Event): void => {
    event.preventDefault();
    go(addressOf("changes", { text: text.value.trim(), all: all.checked ? "1" : undefined }));
  };
  controls.addEventListener("submit", submit);
  all.addEventListener("change", submit);
  const [newest, older, end] = [
    link("", "← Newest"),
    link("", "Older →"),
    h("span", { class: "notes" }),
  ];
  const pages = h("p", { class: "tools pages" }, newest, older, end);
  return {
    url(params) {
      [text.value, all.checked] = [params.get("text") ?? "", params.get("all") === "1"];
      return dataUrl("changes", {
        text: text.value,
        all: params.get("all"),
        before: params.get("before"),
      });
    },
    everyMs: 10_000,
    controls,
    show({ changes, hasOlder, oldestVersion, problem, nowMs: atMs }, params) {
      nowMs = atMs;
      [newest.href, newest.hidden] = [addressWith({ before: undefined }), !params.has("before")];
      [older.href, older.hidden] = [
        addressWith({ before: String(changes.at(-1)?.version) }),
        !hasOlder,
      ];
      end.textContent =
        hasOlder || oldestVersion === undefined
          ? ""
          : `The search ends at version ${oldestVersion}.`;
      return [remarks([problem], "degraded"), table.show(changes), pages];
    },
  };
}

const changeDetail = (): Source<ChangePage> => ({
  url: (params) => dataUrl("change", { version: params.get("version") }),
  everyMs: 60_000,
  controls: backLink("changes", "All changes"),
  show: ({ version, user, atMs, nowMs, diffs, records, omitted, undo, notes }) => [
    h("h2", { class: "titled" }, `Version ${version}`),
    facts({ Author: user, Time: twoLines(when(atMs, nowMs), timeText(atMs)) }),
    h("h2", {}, undo === undefined ? "No command undoes this" : "Undo"),
    undo === undefined ? undefined : copyable(undo, "The command that undoes this change"),
    remarks(notes),
    ...diffs.map(diffSection),
    records.length === 0 ? undefined : h("h2", {}, "Audit"),
    remarks([
      ...records.map(({ action, changes }) => [action, ...changes.map(fieldText)].join("\n")),
      omitted > 0 ? `${omitted} more lines: see \`meshctl auth audit\`.` : undefined,
    ]),
  ],
});

const fieldText = ({ path, before, after }: FieldChange): string =>
  (before ?? after) === undefined ? path : `${path}: ${before ?? "(none)"} → ${after ?? "(none)"}`;

function diffSection(diff: ResourceDiff): HTMLElement {
  const { action, lines, omittedLines } = diff;
  return h(
    "section",
    {},
    h("h2", { class: "titled" }, resourceLink(diff), badge(action, "idle")),
    h(
      "pre",
      { class: "diff", tabindex: 0, role: "group", "aria-label": "Diff" },
      h("code", {}, ...lines.map(diffLine)),
    ),
    remarks([omittedLines > 0 ? `${omittedLines} more lines are not shown.` : undefined]),
  );
}

/** Screen readers skip `+` and `-`, so they get a word. */
function diffLine(line: string): Child {
  if (line.startsWith("+")) return h("ins", {}, h("span", { class: "unseen" }, "added "), line);
  if (line.startsWith("-")) return h("del", {}, h("span", { class: "unseen" }, "removed "), line);
  return h("span", {}, line);
}
