// Puts line breaks and escape sequences into every string and key of the examples, into file names,
// arguments and a server's messages, and checks that they stay text in the output.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parse, parseAllDocuments } from "yaml";
import { Refusal } from "#cli/client/server-client.ts";
import { reportFailure } from "#cli/run.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";
import { safeText } from "./safe-text.ts";
import { processTerminal, type Terminal } from "./terminal.ts";

const HOSTILE = "x\nFORGED\rFORGED\x1b[31mFORGED\x1b]0;t\x07\x9b2J\u2028FORGED\u202e";
const ROOT = new URL("../../", import.meta.url).pathname;
const directory = mkdtempSync(join(tmpdir(), "ironmesh-text-"));
const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
let mesh: ReportingMesh;

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile: file } = mesh.registry;
  await meshctl(["auth", "login", url, "--ca-sha256", caSha256, "--token-file", file], { env });
});
afterAll(async () => {
  await mesh.close();
  rmSync(directory, { recursive: true });
});

function expectOnlyText(output: string): void {
  expect(output).toContain("FORGED");
  // biome-ignore lint/suspicious/noControlCharactersInRegex: the CLI's own colours
  const plain = output.replaceAll(/\x1b\[\d\d?m(?!FORGED)/g, "");
  expect(plain.match(/^FORGED.*|.*(?!\n)[\p{Cc}\u2028\u202e].*/mu)?.[0]).toBeUndefined();
}

async function run(args: readonly string[], stdin = ""): Promise<string> {
  const { out, err } = await meshctl(args, { env, stdin, isColour: true });
  expectOnlyText(`${out}\n${err}`);
  return out;
}

/** One copy of the value for each of its strings and keys. */
function hostileCopies(value: unknown): unknown[] {
  if (typeof value === "string") return [HOSTILE];
  if (typeof value !== "object" || value === null) return [];
  if (Array.isArray(value))
    return value.flatMap((item, i) => hostileCopies(item).map((copy) => value.with(i, copy)));
  return Object.entries(value).flatMap(([key, inner]) => [
    { ...value, [key]: undefined, [HOSTILE]: inner },
    ...hostileCopies(inner).map((copy) => ({ ...value, [key]: copy })),
  ]);
}

test("every string and key of every example stays text in errors and imports", async () => {
  const examples = join(ROOT, "docs/examples");
  for (const name of readdirSync(examples).filter((one) => one.endsWith(".yaml"))) {
    const documents = parseAllDocuments(readFileSync(join(examples, name), "utf8"));
    const items = documents.flatMap((one) => hostileCopies(one.toJS()));
    const stdin = JSON.stringify({ kind: "List", items });
    expect(await run(["resource", "validate", "-f", "-"], stdin)).toBe("not valid");
    await run(["resource", "import", "envoyfilter", "-f", "-"], stdin);
  }
});

test("stored text stays text in every view, and YAML and JSON keep its value", async () => {
  const metadata = { name: "a", labels: { [HOSTILE]: "a" }, annotations: { [HOSTILE]: HOSTILE } };
  const rules = [{ when: [{ key: "request.auth.claims[a]", values: [HOSTILE] }] }];
  const type = { apiVersion: "security.istio.io/v1", kind: "AuthorizationPolicy" };
  const stdin = JSON.stringify({ ...type, metadata, spec: { rules } });
  await run(["diff", "-f", "-"], stdin);
  expect(await meshctl(["apply", "-f", "-", "--now", "--yes"], { env, stdin })).toMatchObject({
    exitCode: 0,
  });
  await run(["describe", "authorizationpolicy", "a"]);
  await run(["auth", "audit", "--changes"]);
  for (const format of ["yaml", "json"])
    expect(parse(await run(["get", "authorizationpolicy", "a", "-o", format]))).toMatchObject({
      metadata,
    });
});

test("arguments and Consul's entries stay text", async () => {
  for (const args of [[], ["get"], ["get", "workload"], ["apply", "-f"], ["host", "remove"]])
    await run([...args, HOSTILE]);
  await run(["get", `--${HOSTILE}`]);
  const entry = {
    Kind: "service-intentions",
    Name: "a",
    Sources: [{ Name: "b", Action: "allow" }],
  };
  const args = "resource import consul --default-policy deny -f -".split(" ");
  const results = await Promise.all(
    hostileCopies(entry).map((copy) => meshctl(args, { stdin: JSON.stringify(copy) })),
  );
  expectOnlyText(results.flatMap(({ out, err }) => [out, err]).join("\n"));
});

test("a server's message, hint and problems stay text", async () => {
  const problem = { location: HOSTILE, document: HOSTILE, path: HOSTILE, reason: HOSTILE };
  const problems = [{ ...problem, severity: "error" as const }];
  const printed: string[] = [];
  const terminal: Terminal = { ...processTerminal(), err: (all) => printed.push(safeText(all)) };
  await reportFailure(
    new Refusal({ code: "a", message: HOSTILE, hint: HOSTILE, problems }),
    terminal,
  );
  expectOnlyText(printed.join("\n"));
  expect(printed.join("\n").split("\n")).toHaveLength(3);
});

test("a file's name stays text on the process's own streams", () => {
  const file = join(directory, `${HOSTILE}.yaml`);
  writeFileSync(file, "a: 1");
  const command = [process.execPath, join(ROOT, "cli/main.ts"), "resource", "validate", "-f", file];
  expectOnlyText(Bun.spawnSync(command).stderr.toString());
});
