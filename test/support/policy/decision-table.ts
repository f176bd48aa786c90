// Reads the hand-written tables of test/decisions: policies, requests and expected outcomes.
import { parse } from "yaml";
import { readRows, type TableRow } from "#test/support/base/table-sections.ts";

export interface DecisionCase {
  readonly section: string;
  readonly policies: string;
  readonly line: number;
  readonly name: string;
  readonly caller: string;
  readonly request: string;
  readonly token: string;
  /** Empty: the default port for the request's protocol. */
  readonly port: string;
  readonly expected: string;
}
export interface TokenRow {
  readonly signer: string;
  readonly claims: Readonly<Record<string, unknown>>;
}

export class DecisionTables {
  readonly cases: DecisionCase[] = [];
  readonly tokens = new Map<string, TokenRow>();

  constructor(text: string) {
    for (const tableRow of readRows(text)) this.#take(tableRow);
  }

  /** The cases of each heading. */
  get sections(): [string, readonly DecisionCase[]][] {
    return [...Map.groupBy(this.cases, ({ section }) => section)];
  }

  #take({ row, line, section, yaml: policies }: TableRow): void {
    const { case: name = "", caller = "default/client", request = "", token = "-" } = row;
    if (row["claims"] !== undefined) {
      this.tokens.set(token, { signer: row["signed by"] ?? "", claims: parse(row["claims"]) });
      return;
    }
    const { port = "", answer: expected = "" } = row;
    if (request === "" || expected === "")
      throw new Error(`line ${line}: a row needs a request and an answer`);
    this.cases.push({ section, policies, line, name, caller, request, token, port, expected });
  }
}
