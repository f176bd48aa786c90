// Follows the pages of docs/operations that no other booted test runs, in order, on one mesh.
// Machine c has the config server, Consul and Vault. Host b later runs the second server.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { ADDRESS, eventually, Hosts } from "#test/support/hosts/hosts.ts";
import { TestVault } from "#test/support/security/vault.ts";
import { mountPki, newRoot, runPage } from "#test/support/security/vault-pki.ts";
import { consulExecutable } from "#test/support/server/consul.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { joinToken, REVIEWS_AND_CALLER, shareRuntime } from "./support/mesh.ts";
import { codeOf, runCode, runScript } from "./support/pages.ts";
import { testPackages } from "./support/test-packages.ts";

setDefaultTimeout(900_000);
const isHere = canBoot("the operations pages", ["rpmbuild"]);
const STATE = "/var/lib/ironmesh/server";
const CONFIG = "/etc/ironmesh/server.conf";
const LOGIN = `meshctl auth login https://${ADDRESS.c}:15010 --ca-sha256 $(cat ${STATE}/ca-sha256)`;
const CURL = "curl -s -m 5 -o /dev/null -w %{http_code}";
const CALL = `runuser -u productpage -- ${CURL} http://reviews:9080/`;
const PLAINTEXT = `${CURL} http://${ADDRESS.a}:9080/`;
/** Opens only the ports of ports.md, and those of Consul and the apps. */
const FIREWALL = `table inet filter {
  chain input {
    type filter hook input priority 0; policy drop
    iif lo accept; ct state established,related accept; icmpv6 type != echo-request accept
    tcp dport { 15008, 15946, 15010, 15947, 8500, 8080, 9080 } accept
    udp dport { 15008, 15946, 15947 } accept
  }
}`;

let hosts: Hosts;
let a: Machine;
let b: Machine;
let c: Machine;

/** Repeats a script until its output matches, whatever its exit code. */
async function until(machine: Machine, script: string, pattern: RegExp): Promise<void> {
  let output = "";
  const matches = async (): Promise<boolean> => {
    output = await machine.sh(`sleep 0.5; (${script}) 2>&1 || true`);
    return pattern.test(output);
  };
  await eventually(script, matches, 60_000).catch(() => expect(output).toMatch(pattern));
}
const expectTraffic = () => until(b, CALL, /^200$/);
const expectConnected = () => until(c, "meshctl host list", /^a .* yes .*\nb .* yes /m);
const expectTwoServers = () => until(c, codeOf("consul", "server list"), / ready .*\n.* ready /);
const serve = (user: string, port: number) =>
  `systemd-run -q --unit ${user} --uid ${user} python3 -m http.server ${port} -d /usr/share/doc`;

async function install(version: string, machines: readonly Machine[]): Promise<void> {
  const directory = testPackages(hosts.directory, version, "dist/meshctl");
  for (const machine of machines) {
    await runOrThrow(["sh", "-c", `cp ${directory}/*.deb ${machine.path("root")}`]);
    await runCode(machine, "../guide/install", "apt-get install -y ./");
    await machine.sh("rm /root/*.deb");
  }
}

async function join(machine: Machine, account: string): Promise<void> {
  const token = await joinToken(c, machine.name, [account]);
  expect(await runScript(machine, `echo ${token} | meshctl join -`)).not.toContain("no session");
}

const copyCa = () => runOrThrow(["cp", "-a", c.path(`${STATE}/ca`), b.path(STATE)]);

describe.skipIf(!isHere)("docs/operations", () => {
  beforeAll(async () => {
    hosts = await Hosts.up();
    const boot = (name: "a" | "b" | "c") => Machine.boot(name, hosts.namespaceOf(name));
    [a, b, c] = await Promise.all([boot("a"), boot("b"), boot("c")]);
  });
  afterAll(async () => {
    for (const machine of [a, b, c]) await machine?.remove();
    await hosts?.down();
  });

  test("ports: a mesh works behind firewalls that open only the listed ports", async () => {
    await install("0.1.0", [a, b, c]);
    for (const machine of [a, b, c]) await machine.sh(`nft -f - <<<'${FIREWALL}'`);
    await c.sh(`meshctl server install && ${LOGIN} <${STATE}/operator-token`);
    await a.sh(`useradd -r reviews; ${serve("reviews", 9080)}`);
    await b.sh("useradd -r productpage");
    await Promise.all([join(a, "reviews"), join(b, "productpage")]);
    const labelled = REVIEWS_AND_CALLER.replace("namespace: default", "labels: { app: reviews }");
    await c.sh(`meshctl apply --wait -f - <<<'${labelled}'`);
    await expectTraffic();
    await until(a, "meshctl host members --agent", /^b .*alive/m);
    await until(a, `${CURL} 127.0.0.1:15020/healthz/ready`, /200/);
  });

  test("secure: STRICT rejects a plaintext client", async () => {
    const page = "../guide/secure";
    await until(c, PLAINTEXT, /200/);
    await until(c, codeOf(page, "edges -w"), /reviews/);
    const strict = codeOf(page, "kind: PeerAuthentication");
    c.write("root/port.yaml", `${strict}  ${codeOf(page, "9090").replace("9090", "9080")}`);
    c.write("root/strict.yaml", strict);
    await c.sh(`meshctl apply --now --yes --wait -f /root/port.yaml && ${PLAINTEXT}`);
    await until(
      c,
      `cd; ${codeOf(page, "apply -f strict.yaml").replace("--wait", "--wait --now --yes")}`,
      /STRICT/,
    );
    await until(c, PLAINTEXT, /000/);
    await runCode(c, page, "delete -f");
    await until(c, PLAINTEXT, /200/);
    await c.sh("meshctl apply --now --yes --wait -f /root/strict.yaml");
    await expectTraffic();
  });

  test("hosts: the redirect is removed and applied, and a saved firewall loads", async () => {
    await runCode(
      a,
      "hosts",
      "redirect plan",
      "redirect status",
      "nft list set",
      "redirect remove",
    );
    await until(c, PLAINTEXT, /200/);
    await runCode(a, "hosts", "--confirm-within", "redirect confirm", "nft list counters");
    await until(c, PLAINTEXT, /000/);
    await a.sh("nft list ruleset >/etc/nftables.conf");
    await runCode(a, "hosts", "clean-saved");
    await a.sh("unshare -n nft -f /etc/nftables.conf && ! grep -i ironmesh /etc/nftables.conf");
    await expectTraffic();
  });

  test("troubleshooting, production and sizing: the diagnostics work", async () => {
    for (const line of codeOf("troubleshooting", "host describe").trim().split("\n")) {
      const command = line.replace("HOST", "a").replace("KIND NAME", "workload reviews");
      await runScript(line.includes("on the host") ? a : c, command);
    }
    const configs = ["endpoints", "policies", "routes"].map((name) => `meshctl config ${name}`);
    await runCode(a, "troubleshooting", ...configs, "meshctl host renew", "agent --check-config");
    await runCode(b, "../guide/production", "meshctl check");
    a.write("etc/systemd/system/ironmesh-agent.service.d/low.conf", "[Service]\nLimitNOFILE=9000");
    await a.sh("systemctl daemon-reload");
    await runScript(a, codeOf("troubleshooting", "ln -sfnT").replace("NAME", "$(ls $_)"));
    await expectTraffic();
    await until(a, codeOf("sizing", "meshctl check"), /warning .* 9000 files/);
  });

  test("operators: roles, contexts, the audit log, undo and a lost token", async () => {
    const run = (...words: string[]) => runCode(c, "operators", ...words);
    await c.sh(`${codeOf("operators", "create ann").trim()} | ${LOGIN} --context staging`);
    await c.sh(`${LOGIN} --context prod <${STATE}/operator-token`);
    await run("shop-ci", "roles ann");
    await runCode(c, "joining", "token list");
    expect(await c.sh("meshctl auth whoami --context staging")).toContain("write:search");
    await run("context list", "ann --replace", "revoke ann", "admin --state-dir");
    await runCode(c, "../tasks/audit", "export --format csv");
    expect(await c.sh("cat /root/audit.csv")).toContain("grafana");
    await c.sh("meshctl delete --now --yes -f /root/strict.yaml");
    await until(c, PLAINTEXT, /200/);
    const version = /(\d+) +admin +delete/.exec(await c.sh("meshctl auth audit"))?.[1];
    const undo = codeOf("../tasks/audit", "undo 42");
    await runScript(c, undo.replaceAll("42", `${version} --now --yes`));
    await until(c, PLAINTEXT, /000/);
  });

  test("revocation: an identity and a host are revoked and readmitted", async () => {
    const revoke = (words: string) =>
      c.sh(codeOf("revocation", words).replace("vm1", "a").replace("cache", "reviews"));
    await revoke("--reissue");
    await expectTraffic();
    await revoke("default/cache");
    await until(b, CALL, /000|503/);
    await c.sh("meshctl host grant add a default/reviews");
    await expectTraffic();
    await revoke("revoke vm1");
    await until(b, CALL, /000|503/);
    expect(await runCode(c, "revocation", "ca revocations")).toContain("reviews");
    await join(a, "reviews");
    await expectTraffic();
  });

  test("consul: the store migrates, and a second server starts", async () => {
    shareRuntime(c, "usr/bin/consul", consulExecutable());
    await c.sh("systemd-run -q consul agent -dev -client 0.0.0.0 -log-level warn");
    await until(c, "consul kv put ready", /Success/);
    const address = `consul-address http://${ADDRESS.c}:8500`;
    await c.sh(`printf 'registry consul\n${address}\n' >>${CONFIG}`);
    await runCode(c, "consul", "server migrate");
    await b.sh(`install -d -m 700 ${STATE}`);
    await copyCa();
    await b.sh(`meshctl server install --registry consul --${address}`);
    await expectTwoServers();
    await until(c, "consul catalog services", /reviews/);
    await c.sh(serve("www-data", 8080));
    await c.sh(`consul services register -name legacy -address ${ADDRESS.c} -port 8080`);
    await until(a, `${CURL} http://legacy.service.consul/`, /200/);
  });

  test("adopt: two sites of www-data stay apart, unless they share the account", async () => {
    for (const machine of [a, b]) await machine.sh(serve("www-data", 8080));
    const visit = `while sleep 0.5; do curl http://{${ADDRESS.a},${ADDRESS.b}}:8080; done`;
    await c.sh(`systemd-run -q --unit visitor bash -c '${visit}'`);
    await Promise.all([a, b].map((machine) => machine.sh("meshctl adopt --observe --for 10s")));
    await c.sh("systemctl stop visitor");
    await c.sh("systemctl stop ironmesh-server"); // the hosts joined before the other server existed
    const accounts = (options: string) =>
      c.sh(`meshctl adopt ${options} | grep -oP 'serviceAccount: \\Kwww[a-z-]*' | sort -u`);
    expect(await accounts("")).toBe("www-data-a\nwww-data-b");
    expect(await accounts("--share-accounts www-data")).toBe("www-data");
  });

  test("consul: the CLI fails over, and covers the other server's hosts", async () => {
    await expectConnected();
    await c.sh(`systemctl start ironmesh-server; ${LOGIN} <${STATE}/operator-token`);
    await expectTwoServers();
    await c.sh("systemctl stop ironmesh-server");
    expect((await runScript(c, "meshctl host list")).match(/; using /g)).toHaveLength(1);
    await c.sh("systemctl start ironmesh-server");
    await a.sh("systemctl stop ironmesh-agent");
    await until(c, "meshctl status", /^a +\S+ +no\b/im);
    await a.sh("systemctl start ironmesh-agent");
    await expectConnected();
    for (const machine of [a, b]) await runCode(machine, "upgrading", "touch /etc");
    await install("0.1.1", [a, b]);
    await until(c, "meshctl upgrade --canary --dry-run", /wave 2/i);
  });

  test("root-rotation and mesh-secret: planned, and after a compromise", async () => {
    await runCode(c, "root-rotation", "--pause >");
    expect(await b.sh(`cat ${STATE}/ca/root-private.pem`)).toStartWith(
      await c.sh("cat /root/new-root.pem"),
    );
    await expectTraffic();
    await b.sh("systemctl stop ironmesh-server");
    await runCode(c, "root-rotation", "rotate-secret");
    await copyCa();
    await b.sh("systemctl start ironmesh-server");
    await expectConnected();
    await runCode(c, "root-rotation", "rotate --compromised");
    expect((await c.exec("meshctl", "auth", "whoami")).code).toBe(1);
    await c.sh(`${LOGIN} <${STATE}/operator-token`);
    await expectConnected();
    await expectTraffic();
  });

  test("vault: an existing mesh moves to Vault's root", async () => {
    await runCode(b, "joining", "disable --now ironmesh-server"); // Vault is on c's loopback
    const namespace = hosts.namespaceOf("c");
    const vault = await TestVault.start(undefined, namespace);
    try {
      await mountPki(vault, "pki");
      const root = await newRoot(vault, "pki", { not_before_duration: "20m" });
      const file = "/etc/ironmesh/vault-credential";
      c.write(
        file,
        runPage(vault, hosts.directory, ["ip", "netns", "exec", namespace]).token,
        0o600,
      );
      await c.sh(`printf 'vault-address ${vault.url}\nvault-token-file ${file}\n' >>${CONFIG}`);
      await c.sh(`chown ironmesh-server ${file}; systemctl restart ironmesh-server`);
      await runCode(c, "vault", "rotate --vault");
      expect(await c.sh(`cat ${STATE}/ca/root-private.pem`)).toBe(root.trim());
      await expectTraffic();
    } finally {
      await vault.stop();
    }
  });
});
