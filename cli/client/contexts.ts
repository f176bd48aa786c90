// Stores the CLI's login contexts (server URL, CA and operator token) in
// ~/.config/ironmesh/contexts.json. The mode is 0600, because the file holds tokens.
// IRONMESH_CONFIG overrides the path.

import { mkdirSync, readFileSync, statSync } from "node:fs";
import { homedir } from "node:os";
import { dirname, join } from "node:path";
import { LOCAL_ACCESS_FILE } from "#agent/api/operator/operator-api.ts";
import { isUrlList } from "#agent/api/session/server-list.ts";
import { codeOf } from "#agent/base/errors.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { writeAtomicSync } from "#agent/io/atomic-file.ts";
import { readBoundedText } from "#agent/io/bounded-file.ts";
import { sha256OfAnchor, splitAnchors } from "#agent/io/trust-anchor.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { isOpenToOthers } from "#cli/base/secret.ts";

export interface Context {
  /** https URL of the config server. */
  readonly server: string;
  /** The URLs that the mesh's servers last advertised. Commands try them if `server` fails. */
  readonly advertised?: readonly string[];
  /** The mesh's root certificate. */
  readonly caPem: string;
  /** The operator's secret. */
  readonly token: string;
  /** Stores the successor of `caPem` after a root rotation. */
  storeRoot?(caPem: string): void;
}
export interface Contexts {
  readonly current: string | undefined;
  readonly contexts: Readonly<Record<string, Context>>;
}

/** SHA-256 of the mesh's trust anchor, in the format of `--ca-sha256`. */
export const caSha256Of = ({ caPem }: Context): string =>
  sha256OfAnchor(splitAnchors(caPem)[0] ?? "") ?? "";

type Env = Readonly<Record<string, string | undefined>>;

export const contextsFile = (env: Env): string =>
  env["IRONMESH_CONFIG"] || join(configDirectory(env), "ironmesh", "contexts.json");

/** On Windows, only the user can read this directory. Unlike APPDATA, it does not roam to a file server. */
const configDirectory = (env: Env): string =>
  process.platform === "win32"
    ? env["LOCALAPPDATA"] || join(homedir(), "AppData", "Local")
    : env["XDG_CONFIG_HOME"] || join(env["HOME"] || homedir(), ".config");

/**
 * Returns no contexts if the file does not exist. Throws if it is corrupt or accessible to others.
 */
export function readContexts(file: string): Contexts {
  let text: string;
  try {
    if (isOpenToOthers(statSync(file)))
      throw new CommandFailure(
        `${file} holds operator tokens and others may read it`,
        `run: chmod 600 ${file}`,
      );
    text = readBoundedText(file);
  } catch (error) {
    if (codeOf(error) === "ENOENT") return { current: undefined, contexts: {} };
    throw error;
  }
  const parsed = parseContexts(text);
  if (parsed === undefined)
    throw new CommandFailure(`${file} is damaged`, "remove it and run `meshctl auth login` again");
  return parsed;
}

function parseContexts(text: string): Contexts | undefined {
  const value = tryParseJson(text);
  if (typeof value !== "object" || value === null || !("contexts" in value)) return undefined;
  const { contexts } = value;
  if (typeof contexts !== "object" || contexts === null) return undefined;
  const entries: [string, unknown][] = Object.entries(contexts);
  const good = entries.filter((entry): entry is [string, Context] => isContext(entry[1]));
  if (good.length !== entries.length) return undefined;
  const current =
    "current" in value && typeof value.current === "string" ? value.current : undefined;
  return { current, contexts: Object.fromEntries(good) };
}

const isContext = (value: unknown): value is Context =>
  typeof value === "object" &&
  value !== null &&
  "server" in value &&
  typeof value.server === "string" &&
  (!("advertised" in value) || isUrlList(value.advertised)) &&
  "caPem" in value &&
  typeof value.caPem === "string" &&
  "token" in value &&
  typeof value.token === "string";

/** Replaces a root in all contexts. */
export function replaceRoot(file: string, before: string, caPem: string): void {
  const { current, contexts } = readContexts(file);
  const entries = Object.entries(contexts).map(([name, one]) => [
    name,
    one.caPem === before ? { ...one, caPem } : one,
  ]);
  writeContexts(file, { current, contexts: Object.fromEntries(entries) });
}

/** Adds or replaces a context and makes it current. The file is replaced atomically. */
export function writeContext(file: string, name: string, context: Context): void {
  const { contexts } = readContexts(file);
  writeContexts(file, { current: name, contexts: { ...contexts, [name]: context } });
}

/** Changes fields of a stored context. It writes the file only if they differ. */
export function updateContext(file: string, name: string, fields: Partial<Context>): void {
  const { current, contexts } = readContexts(file);
  const before = contexts[name];
  const after = before && { ...before, ...fields };
  if (after !== undefined && JSON.stringify(after) !== JSON.stringify(before))
    writeContexts(file, { current, contexts: { ...contexts, [name]: after } });
}

export function writeContexts(file: string, contexts: Contexts): void {
  mkdirSync(dirname(file), { recursive: true, mode: 0o700 });
  const text = `${JSON.stringify(contexts, undefined, 2)}\n`;
  writeAtomicSync(file, text, { mode: 0o600 });
}

/**
 * The context for root on the server's own machine, which the running server writes to its state
 * directory.
 */
export function localAccess(stateDir: string): Context {
  const file = join(stateDir, LOCAL_ACCESS_FILE);
  try {
    const value: unknown = JSON.parse(readFileSync(file, "utf8"));
    if (isContext(value)) return value;
  } catch (error) {
    const code = codeOf(error);
    if (code === "EACCES")
      throw new CommandFailure(
        `you may not read ${file}`,
        "run this as root, or as the server's user",
      );
    if (code === "ENOENT")
      throw new CommandFailure(
        `there is no ${file}: no config server of this version runs with this state directory`,
        "start it; if no operator has a valid token, it creates one at startup and writes it to operator-token there",
      );
    if (!(error instanceof SyntaxError)) throw error;
  }
  throw new CommandFailure(`${file} is damaged`, "restart the config server, which rewrites it");
}

/** The context named by --context, then by IRONMESH_CONTEXT, then the current one. */
export const contextName = (env: Env, requested?: string): string | undefined =>
  requested ?? env["IRONMESH_CONTEXT"] ?? readContexts(contextsFile(env)).current;

export const LOGIN_HINT =
  "log in with `meshctl auth login https://SERVER:15010 --ca-sha256 HASH`, or run the command on an operator's machine";

/** Returns the context that contextName() selects. Throws if there is none. */
export function chooseContext(env: Env, requested: string | undefined): Context {
  const file = contextsFile(env);
  const { contexts } = readContexts(file);
  const known = Object.keys(contexts).join(", ");
  const name = contextName(env, requested);
  if (name === undefined)
    throw known === ""
      ? new CommandFailure(`not logged in to a config server: no context in ${file}`, LOGIN_HINT)
      : new CommandFailure(
          `no context is current; the contexts are ${known}`,
          "select one with `meshctl auth context use NAME`",
        );
  const found = Object.hasOwn(contexts, name) ? contexts[name] : undefined;
  if (found === undefined)
    throw new CommandFailure(
      `there is no context ${JSON.stringify(name)}; known are ${known || "none"}`,
      "create it with `meshctl auth login https://SERVER:15010 --ca-sha256 HASH --context NAME`",
    );
  return found;
}
