// Server side of the `explain` form. The query uses the CLI's option names, and the result comes
// from the code behind POST /v1/explain.

import type { ExplainResponse } from "#agent/api/messages/decision.ts";
import {
  claimFields,
  type Field,
  groupedResults,
  readClaim,
  readHeader,
} from "#agent/api/operator/explain-parts.ts";
import type { ExplainPage } from "#agent/api/operator/page-views.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { withoutHeaderValues } from "#registry/model/redact.ts";
import { yamlOf } from "./resource-text.ts";

const SINGLE = /^(?:from|to|port|method|path|host|address|sni|tcp)$/;
const REPEATED = /^(?:header|claim)$/;

/** Returns a body for POST /v1/explain, which still needs that route's checks. The error begins with the option's name. */
export function parseExplainQuery(query: URLSearchParams): Result<unknown, string> {
  const wrong = query
    .keys()
    .find(
      (name) => !REPEATED.test(name) && !(SINGLE.test(name) && query.getAll(name).length === 1),
    );
  if (wrong !== undefined) return err(`${wrong.slice(0, 64)}: this option is unknown or repeated`);
  const [headers, claims] = [
    query.getAll("header").map(readHeader),
    query.getAll("claim").map(readClaim),
  ];
  if (headers.includes(undefined)) return err("header: write NAME=VALUE");
  if (claims.includes(undefined)) return err("claim: write NAME=VALUE");
  const { header: _, claim: __, port, sni, tcp, ...texts } = Object.fromEntries(query);
  if (port !== undefined && !/^[0-9]{1,5}$/.test(port))
    return err("port: write a number from 1 to 65535");
  if (tcp !== undefined && tcp !== "1") return err("tcp: write 1, or leave it out");
  const fields = [...headers, ...claimFields(claims as Field[])];
  return ok({
    ...texts,
    ...(port === undefined ? {} : { port: Number(port) }),
    ...(fields.length === 0 ? {} : { headers: fields }),
    ...(sni === undefined ? {} : { serverName: sni }),
    ...(tcp === undefined ? {} : { isTcp: true }),
  });
}

/** Builds the view's data. `query` must have passed parseExplainQuery(). */
export function explainPage(
  { version, results, notes }: ExplainResponse,
  query: URLSearchParams,
): ExplainPage {
  const verdicts = groupedResults(results).flatMap((alike) =>
    alike.slice(0, 1).map(({ explanation }) => ({
      ...explanation,
      workloads: alike.map((one) => one.explanation.query.to.workload),
      steps: explanation.steps.map(withoutHeaderValues),
      admit: explanation.admit.map((change) => ({
        ...change,
        yaml: yamlOf(change.edit === "add" ? [change.value] : change.value),
      })),
    })),
  );
  const args = [...query].map(([name, value]) =>
    name === "tcp" ? "--tcp" : `--${name} ${quoted(value)}`,
  );
  return { version, verdicts, notes, command: ["meshctl explain", ...args].join(" ") };
}

/**
 * Quotes an argument for a POSIX shell. Control characters become spaces, so that an untrusted link
 * cannot inject terminal escapes.
 */
const quoted = (arg: string): string =>
  /^[\w@%+:,./-][\w@%+=:,./-]*$/.test(arg)
    ? arg
    : `'${arg.replaceAll(/[\p{Cc}\p{Cf}]/gu, " ").replaceAll(/['\\]/g, "'\\$&'")}'`;
