// The interfaces for users' files and scripts.
import { globSync, readFileSync } from "node:fs";
import { basename } from "node:path";
import { ts } from "typescript-json-schema";
import { parse } from "yaml";
import { KIND_SCHEMAS } from "#agent/api/kind-schemas.ts";
import { apiVersionsOf, KIND_NAMES } from "#agent/api/kinds.ts";
import { allCommands } from "#cli/help/help.ts";
import { meshctlHelp } from "#cli/run.ts";
import {
  closed,
  constants,
  type Formats,
  list,
  strings,
  type,
  valuesNamed,
  zod,
  zodFacts,
} from "../readers/format.ts";
import { calleeOf, checker, constantsOf, filesOf, findNodes } from "../readers/source-program.ts";
import { below, entry, type Fact, field } from "../record/facts.ts";
import { METRICS } from "./metrics.ts";

const PRODUCT = ["agent/", "cli/", "registry/"];
/** Not a source of any format: a search of the whole product must not satisfy the guard for its files. */
const anywhere = (pattern: RegExp, ...sources: readonly string[]) => ({
  ...strings(PRODUCT, pattern),
  sources,
});
const ACCESS_FORMAT = "agent/api/telemetry/access-format.ts";
const EXIT_SOURCES = ["cli/", "agent/api/operator/change-phases.ts"];

export const INTERFACES: Formats = {
  resource: closed({ sources: ["agent/api/kinds.ts"], facts: resourceFacts }),
  "sources-file": zod("registry/sources/sources-file.ts", "sourcesFile"),
  label: anywhere(
    /\bironmesh\.dev\/(?!v1)[\w-]+|^ironmesh\.(?:service|port|protocol)$/,
    "agent/api/operator/apply-set.ts",
    "registry/sources/task-services.ts",
  ),
  header: anywhere(/\bx-ironmesh-[a-z-]+/),
  // Without those of the build and of tests.
  variable: anywhere(/\bIRONMESH_(?!COMMIT|NOTICES|POISON|VERSION)[A-Z_]+/),
  path: anywhere(
    /^\/(?:etc|run|var\/lib|var\/log|usr\/libexec)\/ironmesh[\w./-]*$/,
    "cli/service/unit-files.ts",
  ),
  command: { sources: ["cli/commands/"], facts: commandFacts },
  "exit-code": {
    sources: filesOf(EXIT_SOURCES).filter((file) => /const EXIT/.test(readFileSync(file, "utf8"))),
    facts: exitCodeFacts,
  },
  "api-error": list(["registry/http/errors.ts"], errorCodes),
  "api-error-body": type("agent/api/session/session.ts", "ApiError"),
  metric: METRICS,
  alert: { sources: ["docs/monitoring/alerts.yml"], facts: alertFacts },
  "log-operator": list(
    [ACCESS_FORMAT],
    () => constantsOf(ACCESS_FORMAT, "LOG_OPERATORS")["LOG_OPERATORS"] as string[],
  ),
  "log-format": constants(ACCESS_FORMAT, "ISTIO_TEXT_FORMAT"),
  "consul-catalog": strings(["registry/catalog/consul-publisher.ts"], /^ironmesh[\w:-]*/),
  port: valuesNamed(["agent/api/"], /[A-Z_]*_PORT/),
  unit: { sources: ["systemd/"], facts: unitFacts },
  ansible: { sources: ["ansible/roles/"], facts: ansibleFacts },
};

function resourceFacts(): Fact[] {
  return KIND_NAMES.flatMap((kind) =>
    below(entry(kind), [
      ...apiVersionsOf(kind).map((version): Fact => ["", JSON.stringify(version)]),
      ...zodFacts(KIND_SCHEMAS[kind].spec),
    ]),
  );
}

function commandFacts(): Fact[] {
  const required = findNodes(["cli/"], ts.isCallExpression, /requiredOption/)
    .filter((call) => calleeOf(call) === "requiredOption")
    .map((call) => call.arguments.flatMap((one) => (ts.isStringLiteral(one) ? one.text : [])));
  return allCommands(meshctlHelp()).flatMap(({ name, usage, options }) => {
    const args = usage.slice(name.length).match(/[<[][^>\]]+[>\]]/g) ?? [];
    const positional = args
      .filter((arg) => !["[options]", "[command]"].includes(arg))
      .map(
        (arg, at): Fact => [
          field(`${at + 1}`, arg.startsWith("<")),
          arg.includes("...") ? "arguments" : "argument",
        ],
      );
    const flags = options.flatMap(([term, text]) => {
      const isRequired = required.some(
        ([flags, help = ""]) => flags === term && text.startsWith(help),
      );
      const path = field(/--[\w-]+/.exec(term)?.[0] ?? term, isRequired);
      const values = [
        /[<[]/.test(term) ? "value" : "flag",
        JSON.stringify(/^-\w\b/.exec(term)?.[0]),
        // A default of several words is prose.
        /\((default: [^\s)]+)\)/.exec(text)?.[1]?.replace(":", ""),
      ];
      return values.flatMap((value): Fact[] => (value === undefined ? [] : [[path, value]]));
    });
    return below(entry(name), [["", "exists"], ...positional, ...flags]);
  });
}

/** The constants EXIT_*, and each command's table EXIT. */
function exitCodeFacts(): Fact[] {
  return findNodes(EXIT_SOURCES, ts.isVariableDeclaration, /const EXIT/).flatMap((node): Fact[] => {
    const [name, value] = [node.name.getText(), node.initializer];
    if (value === undefined || !/^EXIT(?:_|$)/.test(name)) return [];
    if (!ts.isObjectLiteralExpression(value)) return [[entry(name), value.getText()]];
    const command = basename(node.getSourceFile().fileName, ".ts");
    return value.properties
      .filter(ts.isPropertyAssignment)
      .map((one) => [entry(`${command} ${one.name.getText()}`), one.initializer.getText()]);
  });
}

/** The status and code of each refuse(c, STATUS, CODE). */
function errorCodes(): string[] {
  const valuesOf = (node: ts.Node | undefined): unknown[] => {
    const own = node && checker().getTypeAtLocation(node);
    return (own?.isUnion() ? own.types : [own]).flatMap((one) =>
      one?.isLiteral() ? [one.value] : [],
    );
  };
  return findNodes(["registry/"], ts.isCallExpression, /\brefuse\(/)
    .filter((call) => calleeOf(call) === "refuse")
    .flatMap(({ arguments: [, status, code] }) => {
      const statuses = valuesOf(status);
      return valuesOf(code).map((one) => (statuses.length === 1 ? `${one} ${statuses}` : `${one}`));
    });
}

const readYaml = <T>(path: string): T => parse(readFileSync(path, "utf8"));

function alertFacts(): Fact[] {
  type Rule = { readonly alert?: string; readonly record?: string; readonly labels?: object };
  const { groups } = readYaml<{ groups: { rules: Rule[] }[] }>("docs/monitoring/alerts.yml");
  return groups
    .flatMap(({ rules }) => rules)
    .map(({ alert, record = "", labels = {} }) => [entry(alert ?? record), JSON.stringify(labels)]);
}

function unitFacts(): Fact[] {
  const settings = /^(User|Group|\w+Directory|EnvironmentFile|ListenStream)=(.*)$|^(u) (\S+)/gm;
  return globSync("systemd/ironmesh-*").flatMap((path) => {
    const found = [...readFileSync(path, "utf8").matchAll(settings)].map((match) =>
      match.slice(1).filter(Boolean),
    );
    const facts = found.map(
      ([name = "", value]): Fact => [entry(name), JSON.stringify(value ?? "")],
    );
    return below(entry(basename(path)), [["", "exists"], ...facts]);
  });
}

interface AnsibleOptions {
  readonly options?: Record<string, AnsibleOption>;
}
interface AnsibleOption extends AnsibleOptions {
  readonly type?: string;
  readonly elements?: string;
  readonly required?: boolean;
  readonly default?: unknown;
  readonly choices?: readonly string[];
}

function ansibleFacts(): Fact[] {
  const optionFacts = ({ options = {} }: AnsibleOptions): Fact[] =>
    Object.entries(options).flatMap(([name, option]) =>
      below(field(name, option.required === true), [
        ["", [option.type ?? "str", option.elements ?? []].flat().join(" of ")],
        ...("default" in option
          ? [["", `default ${JSON.stringify(option.default)}`] as const]
          : []),
        ...(option.choices ?? []).map((choice): Fact => ["", JSON.stringify(choice)]),
        ...optionFacts(option),
      ]),
    );
  const roles = globSync("ansible/roles/*/meta/argument_specs.yml").flatMap((path) => {
    const specs = readYaml<{ argument_specs: Record<string, AnsibleOptions> }>(path).argument_specs;
    return Object.entries(specs).flatMap(([tasks, spec]) =>
      below(entry(`${path.split("/")[2]} ${tasks}`), [["", "exists"], ...optionFacts(spec)]),
    );
  });
  const playbooks = globSync("ansible/playbooks/*.yml").map(
    (path): Fact => [entry(basename(path)), "exists"],
  );
  // The variables of the whole mesh, which the roles' defaults read.
  const shared = globSync("ansible/roles/*/defaults/main.yml")
    .flatMap((path) => readFileSync(path, "utf8").match(/\bmesh_(?!agent_|server_)\w+/g) ?? [])
    .map((name): Fact => [`(all roles)${field(name, false)}`, "exists"]);
  return [...roles, ...playbooks, ...shared];
}
