// Tests the store, the catalog and every command on Consul 1.14 with three servers, ACLs and mutual TLS.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { copyFileSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SILENT_LOG } from "#agent/base/log.ts";
import { consulAccessOf, type Environment } from "#agent/io/consul/access.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { openConsulClient, openConsulStore } from "#registry/store/open-consul.ts";
import { type Store, StoreUnavailable } from "#registry/store/store.ts";
import { deno, denoEnvironment } from "#test/deno/deno.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { consulCertificate } from "#test/support/security/consul-certificates.ts";
import { opensslCa } from "#test/support/security/openssl-ca.ts";
import {
  type ConsulCluster,
  newerConsulExecutable,
  startConsulCluster,
} from "#test/support/server/consul-cluster.ts";

const WITHIN_MS = 120_000;
setDefaultTimeout(600_000);

function start(command: readonly string[], env: Environment) {
  const child = Bun.spawn([...command], { env: { ...process.env, ...env }, stderr: "pipe" });
  const result = { output: "" };
  const read = async (stream: ReadableStream<Uint8Array>) => {
    for await (const chunk of stream) result.output += Buffer.from(chunk);
  };
  const ended = Promise.all([child.exited, read(child.stdout), read(child.stderr)]).then(
    ([code]) => ({ ...result, code }),
  );
  return { child, result, ended };
}

async function succeed(command: readonly string[], env: Environment): Promise<string> {
  const { code, output } = await start(command, env).ended;
  if (code !== 0) throw new Error(output);
  return output;
}

const until = (what: string, holds: () => boolean | Promise<boolean>) =>
  eventually(what, async () => (await holds()) || Bun.sleep(200).then(() => false), WITHIN_MS);

test("the suites of the store and the catalog pass on the cluster", async () => {
  const suites = ["store/consul", "tests/catalog-on-consul", "tests/on-consul"];
  const env = { IRONMESH_CONSUL_CLUSTER: "1" };
  const outputs = await Promise.all(
    suites.map((name) =>
      succeed([process.execPath, "test", "--timeout", "300000", `./registry/${name}.test.ts`], env),
    ),
  );
  for (const output of outputs) expect(output).toMatch(/^ \d\d+ pass\n 0 fail/m);
});

describe("a secured Consul cluster", () => {
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-on-cluster-"));
  let cluster: ConsulCluster;
  let variables: Environment;
  beforeAll(async () => {
    cluster = await startConsulCluster();
    const { url, tokenFile, caFile, certFile, keyFile } = cluster.access;
    variables = {
      CONSUL_HTTP_ADDR: url,
      CONSUL_HTTP_TOKEN_FILE: tokenFile,
      CONSUL_CACERT: caFile,
      CONSUL_CLIENT_CERT: certFile,
      CONSUL_CLIENT_KEY: keyFile,
    };
  });
  afterAll(async () => {
    await cluster?.stop();
    rmSync(directory, { recursive: true });
  });
  const file = (name: string, text: string): string => {
    writeFileSync(join(directory, name), text, { mode: 0o600 });
    return join(directory, name);
  };
  const deleteMesh = () => cluster.request("DELETE", "/v1/kv/ironmesh/?recurse");

  test("accepts the same environments from the mesh as from the consul command", async () => {
    const { url, tokenFile, caFile } = cluster.access;
    const token = readFileSync(tokenFile, "utf8");
    const [secure, plain] = [new URL(url), new URL(cluster.client.url)];
    const other = consulCertificate(opensslCa(directory));
    const caPath = join(directory, "cas");
    mkdirSync(`${caPath}/nested`, { recursive: true });
    copyFileSync(other.caFile, `${caPath}/a`);
    copyFileSync(caFile, `${caPath}/nested/b`);
    const accepted: Environment[] = [
      {},
      { CONSUL_HTTP_ADDR: secure.host, CONSUL_HTTP_SSL: "T" },
      { CONSUL_HTTP_ADDR: `http://${secure.host}`, CONSUL_HTTP_SSL: "1" },
      { CONSUL_HTTP_SSL: "false" },
      { CONSUL_HTTP_ADDR: plain.host },
      { CONSUL_HTTP_ADDR: `:${plain.port}` },
      { CONSUL_HTTP_ADDR: cluster.client.unixUrl },
      { CONSUL_HTTP_TOKEN: "wrong" },
      { CONSUL_HTTP_TOKEN: token, CONSUL_HTTP_TOKEN_FILE: "" },
      { CONSUL_HTTP_TOKEN: token, CONSUL_HTTP_TOKEN_FILE: file("empty", "") },
      { CONSUL_CACERT: "", CONSUL_CAPATH: caPath },
      { CONSUL_TLS_SERVER_NAME: "server.dc1.consul:8501" },
      { CONSUL_TLS_SERVER_NAME: "127.0.0.1" },
    ];
    const rejected: Environment[] = [
      { CONSUL_HTTP_ADDR: secure.host },
      { CONSUL_HTTP_TOKEN: token, CONSUL_HTTP_TOKEN_FILE: file("wrong", "wrong") },
      { CONSUL_HTTP_TOKEN: token, CONSUL_HTTP_TOKEN_FILE: join(directory, "missing") },
      { CONSUL_CACERT: other.caFile, CONSUL_CAPATH: caPath },
      { CONSUL_CLIENT_KEY: "" },
      { CONSUL_CLIENT_CERT: "", CONSUL_CLIENT_KEY: "" },
      { CONSUL_TLS_SERVER_NAME: "other.test" },
      { CONSUL_TLS_SERVER_NAME: "127.0.0.2" },
    ];
    const write = async (env: Environment) => {
      const client = openConsulClient(consulAccessOf(env));
      await client.putKey("ironmesh/probe", "1").finally(() => client.close());
    };
    const command = [newerConsulExecutable(), "kv", "put", "ironmesh/probe", "1"];
    for (const changes of [...accepted, ...rejected]) {
      const env = { ...variables, ...changes };
      const [mesh, consul] = await Promise.allSettled([write(env), succeed(command, env)]);
      const status = accepted.includes(changes) ? "fulfilled" : "rejected";
      expect([changes, mesh.status, consul.status]).toEqual([changes, status, status]);
    }
  });

  const runtimes = {
    Bun: ["dist/meshctl"],
    ...(deno && {
      Deno: [deno, "run", "--allow-all", "--no-check", "--quiet", "cli/main.ts"],
    }),
  };
  for (const [runtime, program] of Object.entries(runtimes))
    test(`works with every command under ${runtime}, and as a source`, async () => {
      await deleteMesh();
      const path = (name: string): string => join(directory, `${runtime}-${name}`);
      const base = { ...denoEnvironment(directory), IRONMESH_CONFIG: path("context") };
      const env = { ...base, ...variables };
      const command = (words: string) => [...program, ...words.split(" ")];
      const meshctl = (words: string, given: Environment = env) => succeed(command(words), given);
      const withServer = async (options: string, use: () => Promise<unknown>) => {
        const { child, result, ended } = start(
          command(`server ${options} --listen 127.0.0.1:0 --advertise 127.0.0.1`),
          env,
        );
        try {
          await until(
            "the server starts",
            () => result.output.includes("source is in sync") || child.exitCode !== null,
          );
          expect(result.output).not.toContain("error");
          await use();
        } finally {
          child.kill();
          await ended;
        }
      };
      const state = `--state-dir ${path("state")}`;
      const onConsul = `${state} --registry consul`;
      const { url: address, ...files } = cluster.access;
      const source = {
        name: "dc1",
        consul: { address, ...files, serverName: "server.dc1.consul" },
      };
      const sources = file("sources", JSON.stringify({ sources: [source] }));
      await withServer(`${state} --sources ${sources}`, async () => undefined);
      expect(await meshctl(`server migrate ${onConsul}`)).toContain("moved to Consul");
      await meshctl(`server rotate-secret ${onConsul}`);
      await expect(
        meshctl(`server ${onConsul}`, { ...env, CONSUL_CLIENT_CERT: "", CONSUL_CLIENT_KEY: "" }),
      ).rejects.toThrow("--consul-cert-file");
      const recipient = /age1\w+/.exec(await meshctl(`server backup-key ${path("key")}`))?.[0];
      await withServer(onConsul, () =>
        meshctl(`server backup ${path("backup")} ${state} --recipient ${recipient}`),
      );
      await deleteMesh();
      // The backup has the settings that came from the environment.
      await meshctl(
        `server restore ${path("backup")} --identity ${path("key")} --state-dir ${path("restored")}`,
        base,
      );
      expect(await cluster.request<unknown[]>("GET", "/v1/kv/ironmesh/head")).toHaveLength(1);
      const admin = {
        CONSUL_HTTP_TOKEN_FILE: "",
        CONSUL_HTTP_TOKEN: cluster.client.managementToken,
      };
      expect(await meshctl("resource import consul", { ...env, ...admin })).toContain(
        "name: consul.default",
      );
    });

  test("loses no acknowledged change, and repeats none, when its leader is killed", async () => {
    await deleteMesh();
    const open = () =>
      openConsulStore(
        {
          ...cluster.access,
          stateDir: mkdtempSync(join(directory, "store-")),
          epoch: 1,
          replaceEpoch: false,
          sealKey: new Uint8Array(32),
        },
        { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG },
      );
    const stores = [await open(), await open()];
    const outcomes = new Map<string, Outcome>();
    const named = (wanted: Outcome) =>
      [...outcomes.keys()].filter((name) => outcomes.get(name) === wanted);
    let isWriting = true;
    const writers = stores.map(async (store, writer) => {
      for (let i = 0; isWriting; i++)
        outcomes.set(`w${writer}-${i}`, await put(store, `w${writer}-${i}`));
    });
    const untilMoreAreStored = (from = named("stored").length) =>
      until("20 more changes", () => named("stored").length > from + 20);
    try {
      await untilMoreAreStored();
      await (await cluster.leader()).kill();
      await untilMoreAreStored();
    } finally {
      isWriting = false;
      await Promise.all(writers);
    }
    const fresh = await open();
    const { version, resources } = await fresh.state();
    const found = resources.map(({ document }) => document.metadata.name);
    expect(found.filter((name) => outcomes.get(name) !== "unknown").sort()).toEqual(
      named("stored").sort(),
    );
    expect(version).toBe(found.length);
    for (const store of [...stores, fresh]) {
      await until("the watch resumes", async () => (await store.position()).version === version);
      await store.close();
    }
  });
});

type Outcome = "stored" | "rejected" | "unknown";

async function put(store: Store, name: string): Promise<Outcome> {
  const metadata = { name, namespace: "default" };
  try {
    const { ok } = await store.commit({
      expectVersion: (await store.position()).version,
      put: [{ apiVersion: "networking.istio.io/v1", kind: "VirtualService", metadata, spec: {} }],
      remove: [],
      putHosts: [],
      removeHosts: [],
      putAllocations: [],
      putDiscovered: [],
      removeDiscovered: [],
      user: "admin",
      actions: [`apply ${name}`],
      atMs: 1,
    });
    return ok ? "stored" : "rejected";
  } catch (cause) {
    if (!(cause instanceof StoreUnavailable)) throw cause;
    await Bun.sleep(100);
    return cause.message.includes("is not known") ? "unknown" : "rejected";
  }
}
