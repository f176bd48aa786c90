// The rows of test/routes and test/decisions, as scenarios.
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { readRows, type TableRow } from "#test/support/base/table-sections.ts";
import { portOf, requestCellOf } from "#test/support/policy/decision-host.ts";
import { DecisionTables } from "#test/support/policy/decision-table.ts";
import { bare, type Call, messageOfCell, OK, type Scenario, valuesOf } from "./call.ts";

function filesOf(folder: string): (readonly [name: string, text: string])[] {
  const path = join(import.meta.dirname, "..", folder);
  return readdirSync(path)
    .filter((name) => name.endsWith(".md") && name !== "README.md")
    .map((name) => [`${folder}/${name}`, readFileSync(join(path, name), "utf8")]);
}

function requestOf(cell: string): Pick<Call, "protocol" | "request"> {
  const [protocol, name = ""] = cell.split(/;? /);
  if (protocol === "TCP" || protocol === "TLS") return { protocol, request: bare(name) };
  return { protocol: "HTTP/1.1", request: messageOfCell(cell) };
}

function routeCall(file: string, { row, line }: TableRow): Call {
  const { caller = "page", service = "reviews", request: cell = "" } = row;
  const { protocol, request } = requestOf(cell);
  const hasHost = valuesOf(request, "host").length > 0;
  // The short name resolves only in the service's namespace.
  const host = caller === "page" ? service : `${service}.default`;
  return {
    name: `${file}:${line}`,
    caller,
    service,
    port:
      Number(row["port"]) || { TCP: 7070, TLS: 8443, "HTTP/1.1": 9080, "HTTP/2": 9080 }[protocol],
    protocol,
    request: hasHost ? request : { ...request, fields: [["host", host], ...request.fields] },
    responses: (row["app answers"] || "200")
      .split(" then ")
      .map((one) => (one === "nothing" ? one : { ...messageOfCell(one), body: "ok" })),
  };
}

const isForEnvoy = ({ section }: TableRow): boolean => !section.endsWith("that Envoy rejects");

export const routeTables = (): Scenario[] =>
  filesOf("routes").flatMap(([file, text]) =>
    [...Map.groupBy(readRows(text).filter(isForEnvoy), ({ section }) => section).values()].map(
      (rows) => ({
        yaml: rows[0]?.yaml ?? "",
        calls: rows.map((row) => routeCall(file, row)),
        isConcurrent:
          rows.filter(({ row }) => /after: \d{4}/.test(row["client receives"] ?? "")).length > 1,
      }),
    ),
  );

export const decisionTables = (): Promise<Scenario[]> =>
  Promise.all(
    filesOf("decisions").flatMap(([file, text]) => {
      const tables = new DecisionTables(text);
      return tables.sections.map(async ([, cases]) => ({
        yaml: cases[0]?.policies ?? "",
        calls: await Promise.all(
          cases.map(async (one) => ({
            name: `${file}:${one.line} ${one.section}`,
            caller: one.caller,
            service: "server",
            port: portOf(one),
            ...requestOf(await requestCellOf(one, tables)),
            responses: [OK],
          })),
        ),
      }));
    }),
  );
