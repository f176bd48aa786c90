// Tests the option files of the agent and the server (`--config`, `--check-config`).
import { afterAll, expect, test } from "bun:test";
import { chmodSync, existsSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ServerOptions } from "#registry/main.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { savedForms } from "#test/support/base/saved-forms.ts";
import { parseAgentOptions } from "./agent-options.ts";

const directory = mkdtempSync(join(tmpdir(), "im-config-"));
afterAll(() => rmSync(directory, { recursive: true }));
const file = (text: string | Buffer): string => {
  const path = join(directory, "some.conf");
  writeFileSync(path, text);
  return path;
};

test("an option file sets the same options as the command line, and the command line wins", () => {
  const path = file(
    "# ours\n\nmetrics 10.0.0.5:15020\n  no-dns\nmode all\nexclude-port 22\nexclude-port 23\n",
  );
  const options = parseAgentOptions(["--config", path, "--metrics", "127.0.0.1:1"]);
  expect(options).toMatchObject({
    metricsListener: { address: "127.0.0.1", port: 1 },
    dns: false,
    mode: "all",
    excludePorts: [22, 23],
  });
});

test("HTTP limits have defaults and bounds", () => {
  expect(parseAgentOptions([]).http).toEqual({
    headersMax: 100,
    headerTimeoutMs: 0,
    bodyTimeoutMs: 0,
    streamIdleTimeoutMs: 0,
    tcpIdleTimeoutMs: 0,
  });
  const words = [
    "--http-headers-max",
    "250",
    "--http-header-timeout",
    "3s",
    "--http-body-timeout",
    "60s",
    "--stream-idle-timeout",
    "300s",
    "--tcp-idle-timeout",
    "3600s",
  ];
  expect(parseAgentOptions(words).http).toEqual({
    headersMax: 250,
    headerTimeoutMs: 3_000,
    bodyTimeoutMs: 60_000,
    streamIdleTimeoutMs: 300_000,
    tcpIdleTimeoutMs: 3_600_000,
  });
  expect(() => parseAgentOptions(["--http-headers-max", "1001"])).toThrow("from 10 to 1000");
  expect(() => parseAgentOptions(["--http-header-timeout", "3601s"])).toThrow("from 0s to 1h");
});

const REFUSED: readonly [name: string, text: string, says: string][] = [
  ["an unknown option", "metrix 1", "metrix"],
  ["a line with dashes", "--no-dns", ":1: "],
  ["a value for an option that takes none", "no-dns yes", "no-dns"],
  ["a wrong value", "\nmode everything", ':2: --mode must be declared or all, not "everything"'],
  ["a nested config option", "config /etc/other.conf", "cannot name another"],
  ["exclusions that would be ignored", "exclude-port 22", "--mode all"],
  [
    "an exclusion that is not a valid CIDR block",
    "mode all\nexclude-cidr 10.0.0.0/40",
    "10.0.0.0/40",
  ],
  ["a reversed range of ports", "default-deny-ports 32000-20000", "range of ports"],
  ["a range that closes the mesh's ports", "default-deny-ports 10000-20000", "mesh's own ports"],
  ["a host name as the metrics address", "metrics localhost:15020", "IP address"],
  ["a socket path that is too long", `admin-socket /${"a".repeat(107)}`, "1 to 107 bytes"],
  ["two options joined by a literal \\n", "log-dir /var/log/a\\nno-dns", ":1: the line contains"],
];
for (const [name, text, says] of REFUSED) {
  test(`--check-config rejects ${name}, with exit code 2`, async () => {
    const { exitCode, err } = await meshctl(["agent", "--check-config", file(text)]);
    expect({ exitCode, says: err.includes(says) }).toEqual({ exitCode: 2, says: true });
  });
}

test("--check-config validates the agent's and the server's file without starting them", async () => {
  const agent = await meshctl(["agent", "--check-config", file("access-log errors\n")]);
  expect(agent).toMatchObject({ exitCode: 0, err: "" });
  const server = await meshctl(["server", "--check-config", file("advertise 10.0.0.5\n")]);
  expect(server).toMatchObject({ exitCode: 0, err: "" });
  const wrong = await meshctl(["server", "--check-config", file("advertize 10.0.0.5\n")]);
  expect(wrong.exitCode).toBe(2);
  expect(wrong.err).toContain("advertize");
  expect((await meshctl(["server", "--check-config", join(directory, "none")])).exitCode).toBe(2);
});

const openToken = join(directory, "open-token");
writeFileSync(openToken, "secret\n");
chmodSync(openToken, 0o644);
const CONSUL = "registry consul\n";
const VAULT = "vault-address https://v\nvault-token-file /no/token\n";
const SERVER_REJECTS: readonly [name: string, text: string, message: string, exitCode: number][] = [
  ["two options joined by a literal \\n", "advertise a\\nregistry consul", ":1: the line", 2],
  ["two advertised names on one line", "advertise a.example b.example", "--advertise", 2],
  ["an advertised port above 65535", "advertise a.example:65536", "--advertise", 2],
  ["a listen address without a port", "listen 10.0.0.5", "--listen", 2],
  ["a listen address with a space", "listen my host:15010", "--listen", 2],
  ["a trust domain that SPIFFE forbids", "trust-domain Mesh/Local", "--trust-domain", 2],
  ["a Consul address without a scheme", `${CONSUL}consul-address c:8500`, "--consul-address", 2],
  ["a world-readable Consul token", `${CONSUL}consul-token-file ${openToken}`, "chmod 600", 1],
  ["a missing Consul token", `${CONSUL}consul-token-file /no/token`, "/no/token", 1],
  ["a missing Consul CA", `${CONSUL}consul-address https://c\nconsul-ca-file /no/ca`, "/no/ca", 1],
  ["a Vault option without an address", "vault-ttl 1h", "--vault-address", 2],
  ["a remote Vault without TLS", VAULT.replace("https", "http"), "only for loopback", 2],
  ["two logins to Vault", `${VAULT}vault-role-id a`, "one login", 2],
  ["a Vault mount that leaves its path", `${VAULT}vault-pki-mount ../sys`, "--vault-pki-mount", 2],
  ["a Vault lifetime without a unit", `${VAULT}vault-ttl 720`, "--vault-ttl", 2],
  ["a missing sources file", "sources /no/sources.yaml", "/no/sources.yaml", 2],
];
for (const [name, text, message, exitCode] of SERVER_REJECTS) {
  test(`the server's --check-config and its start both reject ${name}`, async () => {
    const checked = await meshctl(["server", "--check-config", file(text)]);
    expect(checked.err).toContain(message);
    expect(checked.exitCode).toBe(exitCode);
    expect(await meshctl(["server", "--config", file(text)])).toEqual(checked);
  });
}

test("the server's --check-config validates the command line too, and creates no state", async () => {
  const stateDir = join(directory, "state");
  const path = file(`state-dir ${stateDir}\nadvertise [::1]:443\nadvertise a.example\n${CONSUL}`);
  const check = (...args: string[]) => meshctl(["server", "--check-config", path, ...args]);
  expect(await check()).toMatchObject({ exitCode: 0, err: "" });
  expect(existsSync(stateDir)).toBe(false);
  expect((await check("--listen", "nowhere")).exitCode).toBe(2);
  expect((await check("--config", path)).exitCode).toBe(2);
});

test("the server's command line overrides its option file, option by option", async () => {
  const seen: ServerOptions[] = [];
  const server = (options: ServerOptions): Promise<number> => {
    seen.push(options);
    return Promise.resolve(0);
  };
  const path = file(
    "state-dir /srv/a\nadvertise https://10.0.0.5\nadvertise b.example\nlog-level warn\n",
  );
  await meshctl(["server", "--config", path], { programs: { server } });
  await meshctl(["server", "--config", path, "--state-dir", "/srv/b"], { programs: { server } });
  const advertise = ["10.0.0.5", "b.example"];
  const both = {
    advertise,
    logLevel: "warn" as const,
    isNewEpoch: false,
    listen: "[::]:15010",
    returnGraceMs: 7 * 86_400_000,
    optionLines: expect.arrayContaining(["advertise b.example", "log-level warn"]),
    registry: "embedded" as const,
  };
  expect<unknown>(seen).toEqual([
    { ...both, stateDir: "/srv/a" },
    { ...both, stateDir: "/srv/b" },
  ]);
});

test("the command line extends a list of the file, for the agent and the server", async () => {
  const args = ["--config", file("default-deny-ports 1-2"), "--default-deny-ports", "3-4"];
  expect(parseAgentOptions(args).defaultDenyPorts.join(" ")).toBe("3,4 1,2");
  const seen: ServerOptions[] = [];
  const programs = { server: (options: ServerOptions) => Promise.resolve(seen.push(options)) };
  await meshctl(["server", "--config", file("advertise a"), "--advertise", "b", "--new-epoch"], {
    programs,
  });
  expect(seen).toMatchObject([{ advertise: ["b", "a"], isNewEpoch: true }]);
});

test.each([
  ["state-dir /srv/mesh # big disk", "includes a comment"],
  ["state-dir /srv/mesh\t;big disk", "includes a comment"],
  ["new-epoch # once", "includes a comment"],
  ["listen 10.0.0.5:15010 # inside", "includes a comment"],
  ["state-dir = /srv/mesh", "begins with ="],
  ["state-dir=/srv/mesh", "write `name value`"],
  ["state-dir: /srv/mesh", "write `name value`"],
  ['state-dir "/srv/mesh"', "is in quotes"],
  ["state-dir '/srv/my mesh'", "is in quotes"],
  ["state-dir \u201c/srv/mesh\u201d", "is in quotes"],
  ["state-dir ~/mesh", "nothing expands"],
  ["state-dir /srv/$NAME", "nothing expands"],
  ["state-dir /srv/{{ name }}", "nothing expands"],
  ["state-dir /srv/mesh \\", "runs into another option"],
  ["state-dir /srv/mesh --log-level debug", "runs into another option"],
  ["state-dir /srv/mesh\u200b", "invisible"],
])("the line `%s` is refused with its number", async (line, says) => {
  const { exitCode, err } = await meshctl(["server", "--check-config", file(`# ours\n${line}\n`)]);
  expect([exitCode, err]).toEqual([2, expect.stringContaining("some.conf:2: ")]);
  expect(err).toContain(says);
});

test("a directory that 0.1.0 named after a comment must be renamed first", async () => {
  const stateDir = join(directory, "mesh # big disk");
  mkdirSync(stateDir);
  const { err } = await meshctl(["server", "--check-config", file(`state-dir ${stateDir}`)]);
  expect(err).toContain(`first rename "${stateDir}"`);
});

test("each encoding and line ending gives the same values, and a guess is never made", () => {
  const text = "# caf\u00e9\nlog-dir /var/log/caf\u00e9#1/a\nno-dns\n";
  const read = (bytes: string | Buffer) => ({
    ...parseAgentOptions(["--config", file(bytes)]),
    reread: 0,
  });
  const clean = read(text);
  expect(clean).toMatchObject({ logDir: "/var/log/caf\u00e9#1/a", dns: false });
  for (const bytes of [...savedForms(text), text.replaceAll("\n", "\r")])
    expect(read(bytes)).toEqual(clean);
  expect(read(Buffer.from("# caf\u00e9\nno-dns", "latin1")).dns).toBe(false);
  expect(() => read(Buffer.from(text, "latin1"))).toThrow(":2: the value of log-dir has an");
  expect(() => read(Buffer.from("no-dns\n", "utf16le"))).toThrow(":1: the line is not text");
});
