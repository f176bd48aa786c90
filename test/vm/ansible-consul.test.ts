// The example inventory for Consul on booted machines: config servers on a and b, and an agent and a Consul with ACLs and mutual TLS on c.
// Every list variable has at least two elements.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { ANSIBLE_VERSIONS, Ansible, changesOf, sshVariables } from "#test/ansible/ansible.ts";
import { ADDRESS, eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { consulCertificate } from "#test/support/security/consul-certificates.ts";
import { opensslCa } from "#test/support/security/openssl-ca.ts";
import { consulExecutable } from "#test/support/server/consul.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { enableSsh } from "./support/ssh.ts";

setDefaultTimeout(900_000);
const isHere = canBoot("the Ansible roles on Consul", ["ansible-playbook", "ssh-keygen"]);
const TOKEN = "5f0c7a52-8d1e-4b6a-9c3d-2e7f1a4b8c90";
const MESHCTL = "IRONMESH_CONFIG=/etc/ironmesh/operator.json meshctl";

/** The example's variables for a new certificate. */
function issue(ca: string) {
  const files = consulCertificate(ca, { extensions: { subjectAltName: `IP:${ADDRESS.c}` } });
  return {
    vault_consul_ca: readFileSync(files.caFile, "utf8"),
    vault_consul_cert: readFileSync(files.certFile, "utf8"),
    vault_consul_key: readFileSync(files.keyFile, "utf8"),
  };
}

async function startConsul(machine: Machine, ca: string): Promise<void> {
  for (const [name, text] of Object.entries(issue(ca))) machine.write(`etc/${name}`, text);
  copyFileSync(consulExecutable(), machine.path("opt/consul"));
  const config = {
    server: true,
    bootstrap_expect: 1,
    data_dir: "/var/lib/consul",
    bind_addr: "127.0.0.1",
    client_addr: ADDRESS.c,
    ports: { https: 8501 },
    verify_incoming_https: true,
    ca_file: "/etc/vault_consul_ca",
    cert_file: "/etc/vault_consul_cert",
    key_file: "/etc/vault_consul_key",
    disable_update_check: true,
    acl: { enabled: true, default_policy: "deny", tokens: { master: TOKEN } },
  };
  machine.write("etc/consul.json", JSON.stringify(config));
  await machine.sh("systemd-run -q --unit=consul /opt/consul agent -config-file=/etc/consul.json");
  const url = `http://${ADDRESS.c}:8500/v1/acl/token/self`;
  const isReady = async () =>
    (await machine.exec("curl", "-sf", "-H", `X-Consul-Token: ${TOKEN}`, url)).code === 0;
  await eventually("Consul accepts its token", isReady, 60_000);
}

describe.skipIf(!isHere).each([...ANSIBLE_VERSIONS])("%s Ansible", (version) => {
  let hosts: Hosts;
  let ansible: Ansible;
  const machines: Machine[] = [];
  let a: Machine;
  let b: Machine;
  let c: Machine;
  let inventory: string;
  let ca: string;
  let tls: ReturnType<typeof issue>;

  const resourceFile = (name: string): string => {
    mkdirSync(`${hosts.directory}/${name}`, { recursive: true });
    const path = `${hosts.directory}/${name}/mesh.yaml`;
    writeFileSync(
      path,
      `apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: { name: ${name} }\nspec: {}\n`,
    );
    return path;
  };
  const variables = (resources: readonly string[]): string[] => [
    "-e",
    JSON.stringify({
      ...sshVariables(`${hosts.directory}/key`),
      mesh_binary: resolve("dist/meshctl"),
      vault_consul_token: TOKEN,
      ...tls,
      mesh_agent_options: ["access-log errors", "drain-timeout 5s"],
      mesh_server_resources: resources.map(resourceFile),
      mesh_server_resources_confirm: ["prune"],
    }),
  ];
  const site = (resources: readonly string[], ...args: readonly string[]) =>
    ansible.play(inventory, "ironmesh.mesh.site", ...variables(resources), ...args);
  const policiesOn = async (server: Machine): Promise<string[]> =>
    JSON.parse(await server.sh(`${MESHCTL} get all -o json`)).items.map(
      ({ metadata }: { metadata: { name: string } }) => metadata.name,
    );

  beforeAll(async () => {
    hosts = await Hosts.up();
    const boot = async (name: "a" | "b" | "c"): Promise<Machine> => {
      const machine = await Machine.boot(name, hosts.namespaceOf(name));
      machines.push(machine);
      return machine;
    };
    [a, b, c] = await Promise.all([boot("a"), boot("b"), boot("c")]);
    await enableSsh(machines, `${hosts.directory}/key`);
    ca = opensslCa(hosts.directory);
    tls = issue(ca);
    await startConsul(c, ca);
    ansible = await Ansible.install(version, hosts.directory, hosts.namespaceOf("c"));
    inventory = `${hosts.directory}/inventory.yml`;
    const example = readFileSync(`${ansible.collection}/examples/inventory-consul.yml`, "utf8")
      .replace("10.0.0.5", ADDRESS.a)
      .replace("10.0.0.6", ADDRESS.b)
      .replace("10.0.0.11", ADDRESS.c)
      .replace("127.0.0.1", ADDRESS.c);
    writeFileSync(inventory, example);
  });
  afterAll(async () => {
    for (const machine of machines) await machine.remove();
    await hosts?.down();
  });

  test("one run sets up two servers with one CA, and logs no secret", async () => {
    const { stdout, stderr } = await site(["one", "two"], "--diff", "-v");
    const hash = "cat /var/lib/ironmesh/server/ca-sha256";
    expect(await b.sh(hash)).toBe(await a.sh(hash));
    for (const server of [a, b]) {
      expect(await policiesOn(server)).toEqual(["one", "two"]);
      expect(await server.sh(`${MESHCTL} host grant list`)).toMatch(
        /^web-1 +default\/details, default\/productpage/m,
      );
    }
    expect(await c.sh("grep -v '^#' /etc/ironmesh/agent.conf")).toBe(
      "access-log errors\ndrain-timeout 5s",
    );
    const logs = [stdout, stderr, await a.sh("journalctl"), await b.sh("journalctl")].join();
    const caInBase64 = await a.sh("base64 -w0 /var/lib/ironmesh/server/ca/root-private.pem");
    expect([TOKEN, "PRIVATE KEY", caInBase64].filter((secret) => logs.includes(secret))).toEqual(
      [],
    );
    const [printed = "false"] = /env IRONMESH_CONFIG=\S+ \S+ status/.exec(stdout) ?? [];
    expect(await a.sh(printed)).toContain("web-1");
  });

  test("the second run changes nothing", async () => {
    expect(changesOf(await site(["one", "two"]))).toEqual([0, 0, 0]);
  });

  test("a new client certificate is installed without a restart", async () => {
    const pid = () => b.sh("systemctl show -p MainPID ironmesh-server");
    const before = await pid();
    tls = issue(ca);
    await site(["one", "two"], "--limit", "control-2");
    expect(await b.sh("cat /etc/ironmesh/consul-cert")).toBe(tls.vault_consul_cert.trim());
    expect(await pid()).toBe(before);
  });

  test("server install stores Consul's variables, and rejects credentials that the service cannot use", async () => {
    const install = (changes: string) =>
      b.sh(`cd /etc/ironmesh; CONSUL_HTTP_ADDR=https://${ADDRESS.c}:8501 CONSUL_HTTP_TOKEN_FILE=consul-token \
      CONSUL_CACERT=consul-ca CONSUL_CLIENT_CERT=consul-cert CONSUL_CLIENT_KEY=consul-key ${changes} \
      meshctl server install --registry consul 2>&1 || :`);
    await b.sh(
      "cd /etc/ironmesh; rm server.conf; cp -p consul-key /tmp/key; cp consul-key /etc/key",
    );
    expect(await install("CONSUL_CLIENT_KEY=/tmp/key")).toContain("its sandbox hides");
    expect(await install("CONSUL_CLIENT_KEY=/etc/key")).toContain("chown ironmesh-server /etc/key");
    expect(await install(`CONSUL_HTTP_TOKEN_FILE= CONSUL_HTTP_TOKEN=${TOKEN}`)).toContain(
      "does not inherit",
    );
    expect(await install("")).toContain("the config server runs at");
    expect(await policiesOn(b)).toEqual(["one", "two"]);
  });

  test("a rebuilt first server gets the CA from the second, and deletes a dropped resource", async () => {
    const purge = ["--limit", "control-1", "-e", "mesh_server_purge=true"];
    await ansible.play(inventory, "ironmesh.mesh.remove", ...variables([]), ...purge);
    expect(await a.sh("ls -d /etc/ironmesh /var/lib/ironmesh 2>/dev/null || :")).toBe("");
    await site(["two"], "--limit", "mesh_server");
    expect(await policiesOn(a)).toEqual(["two"]);
  });

  test("check mode runs the dry run on a server that is set up", async () => {
    const play = await site(["three", "four"], "--limit", "control-1", "--check", "--diff");
    expect(play.stdout).toContain("default/three created");
    expect(play.stdout).toContain("default/two deleted");
    expect(changesOf(play)).toEqual([1]);
    expect(await policiesOn(b)).toEqual(["two"]);
  });
});
