// The view of certificates: those that need attention, then all others by expiry.
import type { CertificateRow, CertificatesPage, Expiry } from "#agent/api/operator/page-views.ts";
import { addressWith, link } from "#registry/dashboard/page/ui/address.ts";
import { h } from "#registry/dashboard/page/ui/dom.ts";
import { timeText } from "#registry/dashboard/page/ui/format.ts";
import {
  badge,
  dataUrl,
  hostLink,
  remarks,
  twoLines,
  when,
  withCode,
} from "#registry/dashboard/page/ui/parts.ts";
import { Table } from "#registry/dashboard/page/ui/table.ts";
import { loadedView, type ViewKind } from "#registry/dashboard/page/ui/view.ts";

const KINDS = ["root", "intermediate", "server", "gateway", "host", "workload"] as const;
const STATES = {
  expired: ["expired", "failing"],
  overdue: ["renewal overdue", "degraded"],
  soon: ["expires soon", "degraded"],
  valid: ["valid", "ok"],
} as const;

export const expiryBadge = ({ state }: Expiry): HTMLElement =>
  badge(STATES[state][0], STATES[state][1]);

/** `nowMs` gives the server's time. */
export const certificateTable = (
  nowMs: () => number,
  isSearchable: boolean,
): Table<CertificateRow> =>
  new Table({
    caption: "Certificates",
    columns: [
      {
        title: "Certificate",
        cell: (one) => twoLines(one.name, ...withCode(one.note)),
        sortBy: (one) => one.name,
      },
      {
        title: "Kind",
        cell: (one) => h("span", { class: "word" }, one.kind),
        sortBy: (one) => KINDS.indexOf(one.kind),
      },
      {
        title: "Host",
        cell: ({ host }) => (host ? hostLink(host) : "–"),
        sortBy: ({ host = "" }) => host,
      },
      {
        title: "Expires",
        cell: ({ notAfterMs }) =>
          twoLines(when(notAfterMs, nowMs()), h("span", { class: "word" }, timeText(notAfterMs))),
        sortBy: (one) => one.notAfterMs,
      },
      { title: "State", cell: expiryBadge },
    ],
    keyOf: ({ kind, name, host }) => `${kind} ${name} ${host}`,
    ...(isSearchable && {
      textOf: (one) => `${one.kind} ${one.name} ${one.host ?? ""} ${STATES[one.state][0]}`,
    }),
    healthOf: ({ state }) => STATES[state][1],
    empty: "This server has no matching certificate.",
  });

export const CERTIFICATES: ViewKind = {
  path: "certificates",
  title: "Certificates",
  about: "Certificates that need attention come first, then all others by expiry.",
  open(closed) {
    let nowMs = 0;
    const table = certificateTable(() => nowMs, true);
    const choices = ["", ...KINDS].map((kind) => [kind, link("")] as const);
    const chooser = h(
      "div",
      { class: "choices", role: "group", "aria-label": "Kind" },
      ...choices.map(([, one]) => one),
    );
    const show = (
      { certificates, gaps, nowMs: atMs }: CertificatesPage,
      params: URLSearchParams,
    ) => {
      nowMs = atMs;
      const ofKind = (kind: string) =>
        certificates.filter((one) => kind === "" || one.kind === kind);
      const chosen = params.get("kind") ?? "";
      for (const [kind, choice] of choices) {
        choice.href = addressWith({ kind });
        choice.textContent = `${kind || "all"} ${ofKind(kind).length}`;
        choice.ariaCurrent = kind === chosen ? "true" : null;
      }
      const rows = ofKind(chosen).sort(
        (a, b) => Number(a.state === "valid") - Number(b.state === "valid"),
      );
      return [chooser, table.show(rows), remarks(gaps)];
    };
    const view = loadedView({ url: () => dataUrl("certificates"), everyMs: 30_000, show }, closed);
    view.element.classList.add("records");
    return view;
  },
};
