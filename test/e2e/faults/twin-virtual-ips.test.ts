// A virtual IP behaves like the address that it replaces. Each program runs before its name is
// declared, and must give the same result afterwards.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { chownSync, mkdirSync, writeFileSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { ADDRESS, ADDRESS6, canRun, eventually, type HostName } from "#test/support/hosts/hosts.ts";
import { nameUsers, PeerPrograms } from "#test/support/hosts/peer-programs.ts";

const RESOLVER = "10.79.1.53";
/** A second network between a and c. It has a's first address, and its default route. */
const OTHER = { a: "10.79.2.1", c: "10.79.2.3" };
/** The addresses of a name with two A records. Both are c's. */
const PAIR = ["10.79.1.61", "10.79.1.62"];
const LIMIT_MS = 120_000;

const entry = (name: string, port: number, protocol = "TCP", resolution = "DNS"): string => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: ${name} }
spec:
  hosts: [${name}.corp.test]
  resolution: ${resolution}
  ports: [{ number: ${port}, name: main, protocol: ${protocol} }]
`;

const LOCAL_ADDRESSES = `
import socket, sys
for family in socket.AF_INET, socket.AF_INET6:
    for kind in socket.SOCK_STREAM, socket.SOCK_DGRAM:
        with socket.socket(family, kind) as s:
            s.connect((sys.argv[1], 8000))
            print(s.getsockname()[0])
`;
/** Both kinds of socket receive the word until the server ends. */
const TALKER = `
import socket, time
udp = socket.socket(type=socket.SOCK_DGRAM); udp.bind(("", 8001))
server = socket.create_server(("", 8001)); print("listens", flush=True)
tcp, peer = server.accept()[0], udp.recvfrom(9)[1]
while True: tcp.send(b"word"); udp.sendto(b"word", peer); time.sleep(0.05)
`;
const LISTENER = `
import socket, time
tcp, udp = socket.socket(), socket.socket(type=socket.SOCK_DGRAM)
for s in tcp, udp: s.connect(("other.corp.test", 8001)); s.send(b"x")
print(tcp.recv(4), udp.recv(4), flush=True); time.sleep(60)
`;
const DASK_JOB = `
from distributed import Client
with Client("dask.corp.test:8786") as client:
    client.wait_for_workers(1)
    print(*[w["host"] for w in client.scheduler_info()["workers"].values()], flush=True)
    print(client.submit(pow, 2, 5).result(20))
    client.retire_workers()
`;

timed(await canRun("virtual IPs"), "a virtual IP and the real address", () => {
  let mesh: Mesh;
  let programs: PeerPrograms;
  let dnsmasq: ChildProcess;
  let home: string;

  const as = (uid: number) => ({
    uid,
    env: {
      ...programs.env,
      HOME: home,
      TMPDIR: home,
      KRB5_CONFIG: `${home}/krb5.conf`,
      KRB5_KDC_PROFILE: `${home}/krb5.conf`,
      KRB5CCNAME: `${home}/tickets`,
      KRB5RCACHEDIR: home,
    },
  });
  const start = (host: HostName, log: string, script: string) =>
    mesh.hosts.spawn(host, ["sh", "-ec", `cd; ${script}`], { ...as(UID.client), log });
  async function sh(script: string, uid: number = UID.client, host: HostName = "a") {
    const command = ["sh", "-ec", `cd; ${script}`];
    const { code, stdout, stderr } = await mesh.hosts.run(host, command, as(uid), 60_000);
    return code === 0 ? stdout.trim() : `failed: ${stdout} ${stderr}`;
  }
  const python = (source: string): string => `exec /usr/bin/python3 -c '${source}'`;
  const untilLogged = (log: string, text: string) =>
    eventually(`${log} starts`, () => mesh.log(log).includes(text), 60_000).catch((cause) => {
      throw new Error(mesh.log(log), { cause });
    });
  async function startNginx(host: HostName, name: string, http: string): Promise<void> {
    const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(
      (kind) => `${kind}_temp_path ${home};`,
    );
    writeFileSync(
      `${home}/${name}.conf`,
      `daemon off; master_process off; pid ${name}.pid; error_log stderr notice; events {}
       http { access_log off; ${paths.join(" ")} ${http} }`,
    );
    start(host, name, `exec nginx -e stderr -p ${home} -c ${name}.conf`);
    await untilLogged(name, "getrlimit");
  }
  async function remove(yaml: string): Promise<void> {
    writeFileSync(`${home}/removed.yaml`, yaml);
    await mesh.meshctl("delete", "-f", `${home}/removed.yaml`, "--wait", "--now", "--yes");
  }

  beforeAll(async () => {
    await Mesh.up({
      prepare: async (hosts, starting) => {
        mesh = starting;
        programs = await PeerPrograms.unpack(hosts, "kerberos");
        nameUsers(hosts, { alice: UID.client });
        home = mesh.stateOf("home");
        mkdirSync(home);
        chownSync(home, UID.client, UID.client);
        writeFileSync(
          `/etc/netns/${hosts.namespaceOf("a")}/resolv.conf`,
          `nameserver ${RESOLVER}\n`,
        );
        await sh(`ip addr add ${RESOLVER}/24 dev eth0; ip addr add ${OTHER.c}/24 dev eth0`, 0, "c");
        await sh(
          `ip addr add ${OTHER.a}/24 dev eth0; ip route add default via ${OTHER.c}
         ip addr del ${ADDRESS.a}/24 dev eth0; ip addr add ${ADDRESS.a}/24 dev eth0`,
          0,
        );
        for (const address of PAIR) await sh(`ip addr add ${address}/24 dev eth0`, 0, "c");
        const aliases = ["db", "web", "dask", "api", "secret", "files"].map(
          (name) => `${name}.corp.test`,
        );
        const options = `-d -C /dev/null -R -h -z -a ${RESOLVER} --local=/#/
        --host-record=machine.corp.test,${ADDRESS.c},${ADDRESS6.c}
        --host-record=pg1.corp.test,${ADDRESS.c},${ADDRESS6.c} --host-record=other.corp.test,${OTHER.c}
        ${PAIR.map((address) => `--host-record=pair.corp.test,${address}`).join(" ")}
        --cname=primary.corp.test,pg1.corp.test --cname=${aliases},primary.corp.test`;
        dnsmasq = hosts.spawn("c", ["dnsmasq", ...options.split(/\s+/)], { ...as(0), log: "dns" });
      },
    });
    await startNginx(
      "c",
      "origin",
      "server { listen 8000; listen 8002; listen [::]:8000; return 200 $remote_addr; }",
    );
  }, LIMIT_MS);
  afterAll(() => mesh?.down(), LIMIT_MS);

  const localAddresses = async () =>
    (await sh(`${python(LOCAL_ADDRESSES)} web.corp.test`)).split("\n");

  test("TCP and UDP sockets of both families keep their local address", async () => {
    const real = [ADDRESS.a, ADDRESS.a, ADDRESS6.a, ADDRESS6.a];
    expect(await localAddresses()).toEqual(real);
    await mesh.apply(entry("web", 8000));
    expect(await localAddresses()).toEqual(real);
    await sh("ip route flush table local protocol 143", 0);
    await eventually("the repair", async () => `${await localAddresses()}` === `${real}`);
  });

  test("a server in the host's second network sees the address in that network", async () => {
    const seen = () => sh("curl -sS other.corp.test:8000 other.corp.test:8002");
    expect(await seen()).toBe(OTHER.a.repeat(2));
    await mesh.apply(entry("other", 8000, "HTTP"));
    expect(await seen()).toBe(OTHER.a.repeat(2));
  });

  test(
    "Dask's worker announces its host's address, and runs a job",
    async () => {
      const scheduler = start("c", "dask", "exec dask scheduler --no-dashboard");
      await untilLogged("dask", "Scheduler at");
      const job = () => {
        const worker = start(
          "a",
          "worker",
          "exec dask worker dask.corp.test:8786 --no-nanny --no-dashboard",
        );
        return sh(python(DASK_JOB)).finally(() => worker.kill("SIGKILL"));
      };
      expect(await job()).toBe(`${ADDRESS.a}\n32`);
      await mesh.apply(entry("dask", 8786));
      expect(await job()).toBe(`${ADDRESS.a}\n32`);
      scheduler.kill("SIGKILL");
    },
    LIMIT_MS,
  );

  test(
    "Kerberos logs in to PostgreSQL by an alias, with and without rdns",
    async () => {
      const modules = await sh(`echo ${programs.root}/usr/lib/*/krb5/plugins/kdb`);
      const configure = (rdns: boolean) =>
        writeFileSync(
          `${home}/krb5.conf`,
          `[libdefaults]\ndefault_realm = CORP.TEST\nrdns = ${rdns}\n[dbmodules]\ndb_module_dir = ${modules}
         [realms]\nCORP.TEST = {\nkdc = ${ADDRESS.c}:8888\nkdc_listen = 8888\nkdc_tcp_listen = 8888
         database_name = ${home}/principals\nkey_stash_file = ${home}/stash\n}\n`,
        );
      configure(false);
      start(
        "c",
        "kerberos",
        `kdb5_util create -s -P master
       for name in alice postgres/pg1.corp.test postgres/machine.corp.test; do
         kadmin.local addprinc -randkey $name; kadmin.local ktadd -k keys $name
       done
       exec krb5kdc -n`,
      );
      start(
        "c",
        "postgres",
        `initdb -D data --no-locale --no-sync; echo 'host all all all gss include_realm=0' >data/pg_hba.conf
       exec postgres -D data -h '*' -k '' -F -c krb_server_keyfile=${home}/keys -c dynamic_shared_memory_type=mmap`,
      );
      await untilLogged("kerberos", "starting");
      await untilLogged("postgres", "ready to accept");
      const logIn = (rdns: boolean) => {
        configure(rdns);
        return sh(`kinit -kt keys alice; psql -h db.corp.test -Atc 'select user' postgres
        klist | grep -om1 'postgres/[^@]*'`);
      };
      const logins = async () => [await logIn(false), await logIn(true)];
      const real = ["alice\npostgres/pg1.corp.test", "alice\npostgres/machine.corp.test"];
      expect(await logins()).toEqual(real);
      await mesh.apply(entry("db", 5432));
      expect(await logins()).toEqual(real);
    },
    LIMIT_MS,
  );

  test("DNS gives the real CNAME chain and PTR, also over TCP and without the resolver", async () => {
    await mesh.apply(entry("db", 5432));
    const { vip4, vip6 } = await mesh.vipOf("db.corp.test");
    const chain = "primary.corp.test.\npg1.corp.test.";
    for (const dig of ["dig +short", "dig +short +tcp"]) {
      expect(await sh(`${dig} db.corp.test`)).toBe(`${chain}\n${vip4}`);
      expect(await sh(`${dig} db.corp.test AAAA`)).toBe(`${chain}\n${vip6}`);
      expect(await sh(`${dig} db.corp.test CNAME`)).toStartWith("primary.corp.test.");
      for (const vip of [vip4, vip6])
        expect(await sh(`${dig} -x ${vip}`)).toBe("machine.corp.test.");
    }
    dnsmasq.kill("SIGSTOP");
    const found = await sh("sleep 5.5; dig +short db.corp.test");
    dnsmasq.kill("SIGCONT");
    expect(found).toBe(`${chain}\n${vip4}`);
  });

  test(
    "nginx keeps its backend after the ServiceEntry is gone, unless REGISTRY_ONLY",
    async () => {
      await mesh.apply(entry("api", 8000, "HTTP"));
      await startNginx(
        "a",
        "front",
        `upstream api { server api.corp.test:8000 max_fails=0; keepalive 2; }
       server { listen 8100; location / {
         proxy_pass http://api; proxy_http_version 1.1; proxy_set_header Connection ""; proxy_next_upstream off; } }`,
      );
      const statuses = () =>
        sh("curl -s -o /dev/null -w '%{http_code}\\n' '127.0.0.1:8100/[1-6]' | sort -u");
      expect(await statuses()).toBe("200");
      await remove(entry("api", 8000));
      expect(await statuses()).toBe("200");
      expect(await sh("dig +short api.corp.test")).toEndWith(ADDRESS.c);
      await Promise.all([mesh.kill("server", "SIGTERM"), mesh.kill("a")]);
      mesh.startAgent("a");
      await eventually(
        "the agent serves without a server",
        async () => (await statuses()) === "200",
      );
      mesh.startServer();
      await eventually("the server responds", () => mesh.meshctl("status").catch(() => undefined));
      const closed = `{ apiVersion: ironmesh.dev/v1, kind: MeshConfig, metadata: { name: mesh, namespace: istio-system },
      spec: { outboundTrafficPolicy: { mode: REGISTRY_ONLY } } }`;
      await mesh.apply(closed);
      expect(await statuses()).toBe("502");
      await remove(closed);
      expect(await statuses()).toBe("200");
      await mesh.apply(entry("api", 8002, "HTTP"));
      expect(await statuses()).toBe("200");
    },
    LIMIT_MS,
  );

  test("a port whose traffic the mesh encrypted closes with its ServiceEntry", async () => {
    const both = `${entry("secret", 8000, "HTTP")}---
{ apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: { name: secret },
  spec: { host: secret.corp.test, trafficPolicy: { tls: { mode: SIMPLE } } } }`;
    await mesh.apply(both);
    const { vip4 } = await mesh.vipOf("secret.corp.test");
    await remove(both);
    expect(await sh(`curl -sS ${vip4}:8000`)).toContain("(7)");
    expect(await sh(`curl -sS ${vip4}:8002`)).toBe(ADDRESS.a);
  });

  /** Runs `check` while c drops all packets to these addresses. */
  async function whileSilent(addresses: readonly string[], check: () => Promise<void>) {
    const chain = `chain in { type filter hook input priority 0; ip daddr { ${addresses} } drop; }`;
    expect(await sh(`nft 'table ip silent { ${chain}; }'`, 0, "c")).toBe("");
    try {
      await check();
    } finally {
      await sh("nft delete table ip silent", 0, "c");
    }
  }

  for (const [name, yaml] of [
    ["without a ServiceEntry", undefined],
    ["on a TCP port", entry("pair", 8000)],
    ["on an HTTP port", entry("pair", 8000, "HTTP")],
    ["with DNS_ROUND_ROBIN", entry("pair", 8000, "HTTP", "DNS_ROUND_ROBIN")],
    ["on an undeclared port", entry("pair", 8002)],
  ] as const)
    test(
      `a client reaches a name's other address if one is silent, ${name}`,
      async () => {
        if (yaml !== undefined) await mesh.apply(yaml);
        // With HTTP, the second address falls silent while the agent has a pooled connection to it.
        const curl = "curl -sS -m 8 --connect-timeout 3.5 pair.corp.test:8000";
        const calls = async () =>
          expect(await sh(`for i in 1 2 3; do ${curl}; done`)).toBe(ADDRESS.a.repeat(3));
        for (const address of PAIR) await whileSilent([address], calls);
      },
      LIMIT_MS,
    );

  test(
    "connect() to an undeclared port succeeds only if a server has answered",
    async () => {
      await mesh.apply(entry("pair", 8002));
      const connect = (port: number) =>
        sh(python(`import socket; socket.create_connection(("pair.corp.test", ${port}), 2)`));
      expect(await connect(8000)).toBe("");
      expect(await connect(8003)).toContain("ConnectionRefusedError");
      await whileSilent(PAIR, async () => expect(await connect(8000)).toContain("timed out"));
    },
    LIMIT_MS,
  );

  test(
    "a TFTP server replies from a new port: declared, undeclared and after the deletion",
    async () => {
      await sh("mkdir tftp; seq 20000 >tftp/file");
      const server = `dnsmasq -d -C /dev/null -p 0 --enable-tftp --tftp-root=${home}/tftp`;
      mesh.hosts.spawn("c", server.split(" "), { ...as(0), log: "tftp" });
      await untilLogged("tftp", "TFTP root");
      const download = (host: string) =>
        sh(`curl -sS -m 8 'tftp://${host}/file' | cmp - tftp/file`);
      expect(await download("files.corp.test")).toBe("");
      await mesh.apply(entry("files", 69, "UDP"));
      const { vip4, vip6 } = await mesh.vipOf("files.corp.test");
      expect(await download(vip4)).toBe("");
      await mesh.apply(entry("files", 8000));
      expect([await download(vip4), await download(`[${vip6}]`)]).toEqual(["", ""]);
      await remove(entry("files", 8000));
      expect(await download(vip4)).toBe("");
    },
    LIMIT_MS,
  );

  test("the local address follows the host's, and no reply follows a lost one", async () => {
    await mesh.apply(entry("other", 8000, "HTTP"));
    const { vip4 } = await mesh.vipOf("other.corp.test");
    const untilSource = (address: string) =>
      eventually(`the source is ${address}`, async () =>
        (await sh(`ip route get ${vip4}`)).includes(`src ${address} `),
      );
    start("c", "talker", python(TALKER));
    await untilLogged("talker", "listens");
    start("a", "listener", python(LISTENER));
    await untilLogged("listener", "word");
    // kube-proxy sets route_localnet.
    await sh(
      `sysctl net.ipv4.conf.all.route_localnet=1
       nft 'table ip wire { chain out { type filter hook postrouting priority 500; oif eth0 ip saddr ${vip4} counter; }; }'
       ip addr del ${ADDRESS.a}/24 dev eth0`,
      0,
    );
    await untilSource(OTHER.a);
    expect(await sh(`curl -sS ${vip4}:8000`)).toBe(OTHER.a);
    expect(await sh("sleep 1; nft list table ip wire", 0)).toContain("packets 0 ");
    await sh("ip link set eth0 down; sleep 1; ip addr flush dev eth0", 0);
    await untilSource("127.0.0.1");
    await sh(`ip link set eth0 up; ip addr add ${ADDRESS.a}/24 dev eth0`, 0);
    await untilSource(ADDRESS.a);
  });
});
