// Runs the queries of a Grafana dashboard as Grafana does: the variables first, by their own queries and regexes, then each panel.
import { readFileSync } from "node:fs";

export interface PromSample {
  readonly metric: { readonly [name: string]: string };
  readonly value: readonly [time: number, value: string];
}
/** An instant query. Rejects if Prometheus rejects the expression. */
export type Query = (expression: string) => Promise<readonly PromSample[]>;

interface Variable {
  readonly name: string;
  readonly type: string;
  readonly query: string | { readonly query: string };
  readonly regex?: string;
  readonly multi?: boolean;
  readonly current?: { readonly value?: string };
}
interface Panel {
  readonly title: string;
  readonly targets?: readonly { readonly expr?: string; readonly legendFormat?: string }[];
  readonly fieldConfig?: {
    readonly defaults: {
      readonly unit?: string;
      readonly custom?: { readonly axisSoftMax?: number };
    };
  };
  readonly panels?: readonly Panel[];
}
interface Dashboard {
  readonly templating: { readonly list: readonly Variable[] };
  readonly panels: readonly Panel[];
}
type Values = { readonly [variable: string]: string };

const BUILT_IN: Values = { __rate_interval: "1m" };

export const readDashboard = (file: string): Dashboard => JSON.parse(readFileSync(file, "utf8"));

/** The titles of panels with queries. A panel has data if one query gives a number for one choice of the variables. */
export async function panelsOf(file: string, query: Query) {
  const dashboard = readDashboard(file);
  const choices = await choicesOf(dashboard.templating.list, BUILT_IN, query);
  const found = { filled: [] as string[], empty: [] as string[] };
  for (const { title, targets = [] } of flat(dashboard.panels)) {
    const texts = targets.flatMap(({ expr }) =>
      expr ? choices.map((one) => filled(expr, one)) : [],
    );
    if (!targets.some(({ expr }) => expr)) continue;
    let hasData = false;
    for (const text of new Set(texts))
      hasData ||= (await query(text)).some(({ value }) => value[1] !== "NaN");
    found[hasData ? "filled" : "empty"].push(title);
  }
  return found;
}

/** The legends of a panel's lines that are above zero, with the variables as the dashboard opens. */
export async function legendsOf(file: string, title: string, query: Query): Promise<string[]> {
  const { templating, panels } = readDashboard(file);
  const [values = BUILT_IN] = await choicesOf(templating.list, BUILT_IN, query);
  const targets = flat(panels).find((panel) => panel.title === title)?.targets ?? [];
  const legends: string[] = [];
  for (const { expr = "", legendFormat = "" } of targets)
    for (const { metric } of await query(`(${filled(expr, values)}) > 0`))
      legends.push(legendFormat.replaceAll(/{{(\w+)}}/g, (_, name: string) => metric[name] ?? ""));
  return legends;
}

/** The entries of a query variable's menu. The variable must not depend on another one. */
export async function menuOf(file: string, name: string, query: Query): Promise<string[]> {
  const variable = readDashboard(file).templating.list.find((one) => one.name === name);
  return variable === undefined ? [] : (await entriesOf(variable, BUILT_IN, query)).sort();
}

const flat = (panels: readonly Panel[]): Panel[] =>
  panels.flatMap((panel) => [panel, ...flat(panel.panels ?? [])]);

const filled = (text: string, values: Values): string =>
  text.replaceAll(/\$(\w+)/g, (whole, name: string) => values[name] ?? whole);

/** Each value of a single-valued variable is one choice. A multi-valued one is set to All. */
async function choicesOf(
  [variable, ...rest]: readonly Variable[],
  values: Values,
  query: Query,
): Promise<Values[]> {
  if (variable === undefined) return [values];
  const choices: Values[] = [];
  for (const value of await optionsOf(variable, values, query))
    choices.push(...(await choicesOf(rest, { ...values, [variable.name]: value }, query)));
  return choices;
}

async function optionsOf(variable: Variable, values: Values, query: Query): Promise<string[]> {
  if (variable.type !== "query") return [variable.current?.value ?? ""];
  const entries = await entriesOf(variable, values, query);
  return variable.multi ? [`(${entries.join("|")})`] : entries;
}

/** `label_values` reads the whole time range, here an hour. `query_result` reads only its end. */
async function entriesOf(variable: Variable, values: Values, query: Query): Promise<string[]> {
  const text = typeof variable.query === "string" ? variable.query : variable.query.query;
  const [, series, label] = /^label_values\((.+),\s*(\w+)\)$/.exec(filled(text, values)) ?? [];
  if (label !== undefined) {
    const found = await query(`count by (${label}) (last_over_time(${series}[1h]))`);
    return found.flatMap(({ metric }) => metric[label] ?? []);
  }
  const samples = await query(filled(text.replace(/^query_result\((.*)\)$/s, "$1"), values));
  const regex = new RegExp(variable.regex?.slice(1, -1) ?? "");
  const options = samples.flatMap(({ metric }) => {
    const labels = Object.entries(metric).map(([name, value]) => `${name}="${value}"`);
    return regex.exec(`{${labels.join(",")}}`)?.[1] ?? [];
  });
  return [...new Set(options)];
}
