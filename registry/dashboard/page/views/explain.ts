// `meshctl explain` as a form. The URL holds the query, under the names of the command's options.

import type { ExplainStep } from "#agent/api/messages/decision.ts";
import {
  callText,
  OUTCOME_LABELS,
  ruleLines,
  VERDICT_HEALTH,
} from "#agent/api/operator/explain-parts.ts";
import type { ExplainPage } from "#agent/api/operator/page-views.ts";
import { addressOf, currentAddress, go } from "#registry/dashboard/page/ui/address.ts";
import { type Child, h, setText } from "#registry/dashboard/page/ui/dom.ts";
import {
  badge,
  copyable,
  dataUrl,
  knownNames,
  namedResourceLink,
  remarks,
} from "#registry/dashboard/page/ui/parts.ts";
import { loadedView, type View, type ViewKind } from "#registry/dashboard/page/ui/view.ts";

type Verdict = ExplainPage["verdicts"][number];

/** Option, label and placeholder. */
const MAIN = [
  ["from", "From", "workload, host or plaintext"],
  ["to", "To", "service or workload"],
  ["port", "Port", "the only one"],
  ["method", "Method", "GET"],
  ["path", "Path", "/"],
] as const;
const MORE = [
  ["host", "Host header", "the service's name"],
  ["address", "Caller's address", "its host's address"],
  ["sni", "TLS server name", "none"],
  ["header", "Headers, one on each line", "name=value"],
  ["claim", "Token claims, one on each line", "sub=alice"],
] as const;
const OPTIONS = [...MAIN, ...MORE].map(([name]) => name);
const isList = (name: string): boolean => name === "header" || name === "claim";
/**
 * Matches headers with credentials. Their values never go into the URL, which ends up in the
 * browser history and in shared links.
 */
const CREDENTIAL = /^([^=:\n]*(?:auth|cookie|token|secret|key|password|session)[^=:\n]*)[=:].*$/gim;
const HIDDEN = "(hidden)";
const CREDENTIAL_NOTE =
  "The form replaces the values of headers with credentials, so this answer only assumes that they are present.";

export const EXPLAIN: ViewKind = {
  path: "explain",
  title: "Explain",
  about: "Tests a call against the policies, with the code that enforces them. No traffic is sent.",
  open: openExplain,
};

function openExplain(closed: AbortSignal): View {
  const { form, showQuery } = queryForm(closed);
  const outdated = h("p", { class: "outdated", role: "status" });
  const announced = h("p", { class: "unseen", role: "status" });
  let version: number | undefined;
  let requestId = 0;
  const view = loadedView<ExplainPage>(
    {
      // The fragment is never sent. Changing it makes the view repeat the same query.
      url: (params) =>
        params.get("from") && params.get("to")
          ? `${dataUrl("explain")}${queryOf(params)}#${requestId}`
          : undefined,
      controls: h("div", {}, form, outdated, announced),
      show(page, params) {
        version = page.version;
        setText(announced, page.verdicts.map((one) => `${one.verdict}: ${one.reason}`).join(". "));
        const isHidden = params.get("header")?.includes(HIDDEN);
        return [
          ...page.verdicts.map(verdictSection),
          remarks([
            ...page.notes,
            isHidden ? CREDENTIAL_NOTE : undefined,
            `The answer is for version ${version} of the configuration.`,
          ]),
          copyable(page.command, "The same query as a command"),
        ];
      },
    },
    closed,
  );
  const showParams = (params: URLSearchParams): void => {
    [version, requestId] = [undefined, requestId + 1];
    for (const line of [outdated, announced]) setText(line, "");
    showQuery(params);
    view.showParams(params);
  };
  const markOutdated = (reason: string): void => {
    if (version !== undefined && outdated.textContent === "")
      setText(outdated, `${reason} Choose Explain for a new answer.`);
  };
  form.addEventListener("input", () => markOutdated("The query has changed."));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    const values = Object.fromEntries(
      [...new FormData(form)].map(([name, value]) => [name, String(value).trim()]),
    );
    const href = addressOf("explain", {
      ...values,
      header: values["header"]?.replace(CREDENTIAL, `$1=${HIDDEN}`),
    });
    if (href === location.hash) showParams(currentAddress().params);
    else go(href);
  });
  view.element.classList.add("records");
  return {
    element: view.element,
    showParams,
    showLive({ mesh }) {
      if (mesh.version > (version ?? Infinity)) markOutdated("The mesh has changed.");
    },
  };
}

function queryOf(params: URLSearchParams): URLSearchParams {
  const pairs = [...OPTIONS, "tcp"].flatMap((name) => {
    const value = params.get(name) ?? "";
    return (isList(name) ? value.split(/\r?\n/) : [value])
      .filter(Boolean)
      .map((one) => [name, one]);
  });
  return new URLSearchParams(pairs);
}

function queryForm(closed: AbortSignal) {
  const inputs = new Map<string, HTMLInputElement | HTMLTextAreaElement>();
  const field = ([name, label, placeholder]: readonly [string, string, string]): HTMLElement => {
    const isName = name === "from" || name === "to";
    const input = h(isList(name) ? "textarea" : "input", {
      name,
      placeholder,
      autocomplete: "off",
      autocapitalize: "off",
      spellcheck: "false",
      ...(isName && { required: true, list: "mesh-names" }),
      ...(name === "port" && { type: "number", min: 1, max: 65_535 }),
    });
    inputs.set(name, input);
    return h("label", { class: `field-${name}` }, label, input);
  };
  const tcp = h("input", { type: "checkbox", name: "tcp", value: "1" });
  const names = h("datalist", { id: "mesh-names" });
  const more = h(
    "details",
    {},
    h("summary", {}, "Headers, claims and more"),
    h("div", { class: "fields" }, ...MORE.map(field)),
    h("label", {}, tcp, " An opaque TCP connection"),
  );
  const submit = h("button", { type: "submit", class: "primary" }, "Explain");
  const form = h(
    "form",
    { class: "question" },
    h("div", { class: "fields" }, ...MAIN.map(field)),
    more,
    submit,
    names,
  );
  void knownNames(closed).then((page) => {
    for (const value of page.names) names.append(h("option", { value }));
  });
  const showQuery = (params: URLSearchParams): void => {
    for (const [name, input] of inputs) input.value = params.get(name) ?? "";
    tcp.checked = params.get("tcp") === "1";
    more.open ||= tcp.checked || MORE.some(([name]) => params.has(name));
  };
  return { form, showQuery };
}

function verdictSection({
  verdict,
  reason,
  query,
  workloads,
  steps,
  admit,
  notes,
}: Verdict): HTMLElement {
  return h(
    "section",
    { class: "verdict" },
    h("h2", { class: "titled" }, badge(verdict, VERDICT_HEALTH[verdict]), reason),
    h("p", { class: "asked" }, callText(query, workloads, "→")),
    h("ol", {}, ...steps.map(stepItem)),
    admit.length === 0 ? undefined : h("h3", {}, "To admit it"),
    ...admit.flatMap(admitParts),
    remarks(notes),
  );
}

function stepItem(step: ExplainStep): HTMLElement {
  const { kind, name, setting } = step;
  const [text, health] = OUTCOME_LABELS[step.outcome];
  return h(
    "li",
    {},
    h(
      "p",
      {},
      `${kind} `,
      name ? namedResourceLink(kind, name) : "(the default)",
      ` ${setting} `,
      badge(text, health),
    ),
    ...ruleLines(step).map((line) => h("code", {}, line)),
  );
}

function admitParts({ kind, name, edit, path, yaml, widens }: Verdict["admit"][number]): Child[] {
  const action = edit === "add" ? ", add:" : ", write:";
  return [
    edit === "create"
      ? h("p", {}, "Apply:")
      : h(
          "p",
          {},
          `In ${kind} `,
          namedResourceLink(kind, name),
          ", at ",
          h("code", {}, path),
          action,
        ),
    copyable(yaml.trimEnd(), "The edit that allows the call"),
    remarks([widens && `This admits ${widens}.`], "degraded"),
  ];
}
