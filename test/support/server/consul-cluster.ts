// Consul 1.14 as in production: three servers and a client agent, with default-deny ACLs and mutual
// TLS. The mesh connects to the client agent, with a token that has only the documented rules.
import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { freePort } from "#test/support/base/free-port.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { consulCertificate } from "#test/support/security/consul-certificates.ts";
import { opensslCa } from "#test/support/security/openssl-ca.ts";
import { TestConsul } from "./consul.ts";

const WITHIN_MS = 120_000;

export type StoreConsul = Pick<
  TestConsul,
  "access" | "request" | "putText" | "kill" | "resume" | "pause" | "unpause" | "stop"
>;
export type ConsulCluster = Awaited<ReturnType<typeof startConsulCluster>>;

/** One plain Consul, or the cluster if test/e2e/platforms/consul-cluster.test.ts runs the suite. */
export const startStoreConsul = (): Promise<StoreConsul> =>
  process.env["IRONMESH_CONSUL_CLUSTER"] === "1" ? startConsulCluster() : TestConsul.start();

export const newerConsulExecutable = (): string =>
  execFileSync("bash", ["test/peers/consul-newer"], { encoding: "utf8" }).trim();

export async function startConsulCluster() {
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-consul-cluster-"));
  const ca = opensslCa(directory);
  const { client, servers } = await startAgents(ca);
  const all = [client, ...servers];
  const raftServers = () =>
    client
      .request<{ Servers: { Node: string; Leader: boolean; Voter: boolean }[] }>(
        "GET",
        "/v1/operator/raft/configuration",
      )
      .then(
        ({ Servers }) => Servers,
        () => Bun.sleep(200).then(() => []),
      );
  const leader = () =>
    eventually(
      "three voters and a leader",
      async () => {
        const voters = (await raftServers()).filter(({ Voter }) => Voter);
        return (
          voters.length === 3 && servers[Number(voters.find(({ Leader }) => Leader)?.Node.at(-1))]
        );
      },
      WITHIN_MS,
    );
  await leader();
  const tokenFile = join(directory, "token");
  writeFileSync(tokenFile, await client.tokenFor("ironmesh", documentedRules()), { mode: 0o600 });
  const onAll = (verb: "kill" | "resume" | "stop") => async () =>
    void (await Promise.all(all.map((agent) => agent[verb]())));
  return {
    access: { url: client.httpsUrl, tokenFile, ...consulCertificate(ca) },
    ca,
    client,
    leader,
    request: client.request.bind(client),
    putText: client.putText.bind(client),
    kill: onAll("kill"),
    resume: onAll("resume"),
    pause: () => client.pause(),
    unpause: () => client.unpause(),
    stop: () => onAll("stop")().then(() => rmSync(directory, { recursive: true })),
  };
}

async function startAgents(ca: string) {
  const { caFile, certFile, keyFile } = consulCertificate(ca);
  const [executable, managementToken] = [newerConsulExecutable(), randomUUID()];
  const serfPorts = await Promise.all([freePort(), freePort(), freePort()]);
  const start = (config: object, ports = {}) =>
    TestConsul.start({
      executable,
      managementToken,
      tls: { certificate: certFile, key: keyFile, clientCa: caFile },
      config: {
        verify_incoming: true,
        verify_outgoing: true,
        verify_server_hostname: true,
        retry_join: serfPorts.map((port) => `127.0.0.1:${port}`),
        retry_interval: "1s",
        // A busy test machine must not cause elections.
        performance: { raft_multiplier: 3 },
        ports: { grpc_tls: -1, ...ports },
        ...config,
      },
    });
  const [client, ...servers] = await Promise.all([
    start({ server: false, bootstrap_expect: 0 }),
    ...serfPorts.map((port, i) =>
      start({ node_name: `server-${i}`, bootstrap_expect: 3 }, { serf_lan: port }),
    ),
  ]);
  return { client, servers };
}

function documentedRules(): string {
  const page = readFileSync("docs/operations/consul.md", "utf8");
  const rules = [...page.matchAll(/^\|.*?\| `(.*? \{ policy = .*?\})`/gm)].map(([, rule]) => rule);
  return rules.join("\n").replace('service "NAME"', 'service_prefix ""');
}
