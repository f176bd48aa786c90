// Tests containers of Debian's Docker and podman: Workloads that select them by name, and their
// outbound and inbound traffic. Machine b runs the containers and a service that returns each
// client's identity. Machine c runs the config server and the remote services.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { ADDRESS, eventually, Hosts } from "#test/support/hosts/hosts.ts";
import type { ImageRecipe } from "./support/base-image.ts";
import { canBoot, Machine } from "./support/machine.ts";
import { installServer, joinToken, RUNTIME, shareRuntime } from "./support/mesh.ts";

setDefaultTimeout(900_000); // the first hook may build the image
const isHere = canBoot("containers by name");
const PORT = 9_080;
const REMOTE_PORTS = { echo: 9_090, closed: 9_091, datagrams: 9_092 } as const;
const PUBLISHED = 5_353;
const IMAGE: ImageRecipe = {
  name: "containers",
  suite: "bookworm",
  packages: ["docker.io", "podman", "iptables"],
  disabled: ["docker", "podman"],
};

const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: mirror, namespace: default }
spec:
  hosts: [b]
  serviceAccount: mirror
  process: { user: mirror }
  services: [{ name: mirror, ports: [{ port: ${PORT}, protocol: HTTP }] }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: jobs, namespace: default }
spec: { hosts: [b], serviceAccount: jobs, process: { container: jobs } }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: far, namespace: default }
spec:
  hosts: [c]
  serviceAccount: far
  process: { user: far }
  services:
    - name: far
      ports:
        - { port: ${REMOTE_PORTS.echo}, protocol: TCP }
        - { port: ${REMOTE_PORTS.closed}, protocol: TCP }
        - { port: ${REMOTE_PORTS.datagrams}, protocol: UDP }
`;
const NAMES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: names, namespace: default }
spec:
  hosts: [b]
  serviceAccount: jobs
  process: { container: names }
  services: [{ name: names, ports: [{ port: ${PUBLISHED}, protocol: UDP }] }]
`;
const APP = `Bun.serve({ port: ${PORT}, fetch: (request) => new Response(request.headers.get("x-forwarded-client-cert")) });`;
const REMOTE_APP = `
Bun.listen({ hostname: "0.0.0.0", port: ${REMOTE_PORTS.echo}, socket: { data: (socket, data) => void socket.write(data) } });
await Bun.udpSocket({ port: ${REMOTE_PORTS.datagrams}, socket: { data: (socket, data, port, address) => void socket.send(data, port, address) } });`;
/** Replies to each datagram with its sender's address. */
const ADDRESS_ECHO = `import socket
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.bind(("", 53))
while True:
  _, sender = s.recvfrom(99); s.sendto((sender[0] + "\\n").encode(), sender)`;
/** An almost empty image. The containers mount the host's programs. */
const LAYERS = "tar -C / -c --no-recursion bin sbin lib lib64 tmp";

let hosts: Hosts;
let b: Machine;
let c: Machine;

beforeAll(async () => {
  if (!isHere) return;
  hosts = await Hosts.up();
  [b, c] = (await Promise.all(
    (["b", "c"] as const).map((name) => Machine.boot(name, hosts.namespaceOf(name), IMAGE)),
  )) as [Machine, Machine];
  await installServer(c);
  await apply(RESOURCES);
  for (const machine of [b, c]) shareRuntime(machine);
  c.write("srv/app.ts", REMOTE_APP);
  await c.sh(`useradd -r far; systemd-run -q --uid=far ${RUNTIME} /srv/app.ts`);
  b.write("srv/app.ts", APP);
  await b.sh(`useradd -r mirror; systemd-run -q --uid=mirror ${RUNTIME} /srv/app.ts`);
  // The machine's disk is an overlay, and podman cannot stack another overlay on it.
  const storagePaths = 'runroot = "/run/containers/storage"\ngraphroot = "/var/podman"';
  b.write("etc/containers/storage.conf", `[storage]\ndriver = "vfs"\n${storagePaths}\n`);
  b.write("etc/containers/containers.conf", "[containers]\npids_limit = 0\n"); // the machine has no such cgroup
  await b.sh(`systemctl start docker podman.socket; ${LAYERS} | docker import - host`);
  for (const [machine, accounts] of [
    [b, ["mirror", "jobs"]],
    [c, ["far"]],
  ] as const) {
    const token = await joinToken(c, machine.name, accounts);
    shareRuntime(machine, "root/meshctl", "dist/meshctl");
    await machine.sh(`echo ${token} | /root/meshctl join - && rm /root/meshctl`);
  }
  await eventually(
    "the first request succeeds",
    async () => (await call("docker", "first")) !== "",
  );
});
afterAll(async () => {
  if (hosts === undefined) return;
  for (const machine of [b, c]) await machine?.remove();
  await hosts.down();
});

const apply = (resources: string): Promise<string> =>
  c.sh(
    `cat > /root/some.yaml <<'EOF'\n${resources}\nEOF\nmeshctl apply --now --yes --wait -f /root/some.yaml`,
  );

const MOUNTS = "-v /usr:/usr:ro -v /etc:/etc:ro -v /srv:/srv:ro";
/** Runs a bash script in a container and returns its output. */
async function inContainer(script: string): Promise<string> {
  b.write("srv/script", script);
  const { stdout, stderr } = await b.exec(
    ...["bash", "-c", `docker run --rm ${MOUNTS} host bash /srv/script`],
  );
  return `${stdout}${stderr}`.trim();
}

/**
 * Starts a container that sends a request at once. Returns the service account that the server saw.
 */
async function call(runtime: string, name: string): Promise<string> {
  const request = `curl -s -m 5 http://${ADDRESS.b}:${PORT}/`;
  const { stdout, stderr } = await b.exec(
    ...["bash", "-c", `${runtime} run --rm --name ${name} ${MOUNTS} host ${request}`],
  );
  return /URI=.*\/sa\/([^;]+)/.exec(stdout)?.[1] ?? `${stdout}${stderr}`;
}

test.skipIf(!isHere)(
  "a container has its Workload's identity from its first request, and the next container at its address does not",
  async () => {
    for (let i = 0; i < 5; i++) {
      expect(await call("docker", "jobs")).toBe("jobs");
      expect(await call("docker", "other")).toBe("host.b");
    }
  },
);

test.skipIf(!isHere)(
  "containers keep their identity after Docker or the containers helper restarts",
  async () => {
    await b.sh("systemctl stop docker");
    await Bun.sleep(2_500); // any request to Docker's socket would start it again
    expect((await b.exec("systemctl", "is-active", "docker")).stdout.trim()).toBe("inactive");
    await b.sh("systemctl start docker");
    expect(await call("docker", "jobs")).toBe("jobs");
    await b.sh("systemctl kill -s KILL 'ironmesh-containers@*'");
    expect(await call("docker", "jobs")).toBe("jobs");
    expect(await call("docker", "other")).toBe("host.b");
  },
);

test.skipIf(!isHere)("connect() fails in a container while no server listens", async () => {
  const remoteVip = "$(getent ahostsv4 far | head -n 1 | cut -d ' ' -f 1)";
  for (const host of [remoteVip, ADDRESS.c]) {
    const output = await inContainer(
      `exec 3<>/dev/tcp/${host}/${REMOTE_PORTS.closed} && echo open`,
    );
    const logs = await Promise.all(
      [b, c].map((one) => one.sh("journalctl -u ironmesh-agent -o cat -n 10")),
    );
    expect(output, [host, ...logs].join("\n")).toContain("refused");
  }
});

test.skipIf(!isHere)("a container's connection survives `conntrack -F`", async () => {
  for (const host of ["far", ADDRESS.c]) {
    const exchange = (word: string): string => `echo ${word} >&3; timeout 4 head -n 1 <&3`;
    const script = `exec 3<>/dev/tcp/${host}/${REMOTE_PORTS.echo}; ${exchange("one")}; sleep 3; ${exchange("two")}`;
    const output = inContainer(script);
    await Bun.sleep(3_000);
    await hosts.run("b", ["conntrack", "-F"], { uid: 0 });
    expect(await output).toBe("one\ntwo");
  }
});

test.skipIf(!isHere)("a container's datagrams get replies, by name and by address", async () => {
  for (const host of ["far", ADDRESS.c])
    expect(
      await inContainer(
        `exec 3<>/dev/udp/${host}/${REMOTE_PORTS.datagrams}; echo hello >&3; timeout 4 head -n 1 <&3`,
      ),
    ).toBe("hello");
});

test.skipIf(!isHere)("a published UDP port replies as before once it is declared", async () => {
  b.write("srv/names.py", ADDRESS_ECHO);
  await b.sh(
    `docker run -d --name names -p ${PUBLISHED}:53/udp ${MOUNTS} host python3 /srv/names.py`,
  );
  const script = `exec 3<>/dev/udp/${ADDRESS.b}/${PUBLISHED}; echo hello >&3; timeout 4 head -n 1 <&3`;
  const request = (): Promise<readonly string[]> =>
    Promise.all([b, c].map(async (machine) => (await machine.exec("bash", "-c", script)).stdout));
  await eventually("both containers get responses", async () =>
    (await request()).every((one) => one !== ""),
  );
  const before = await request();
  await apply(NAMES);
  expect(await request()).toEqual(before);
  await b.sh("docker rm -f names");
});

test.skipIf(!isHere)("podman containers are identified by name too", async () => {
  await b.sh(`${LAYERS} | podman import - host`);
  const isFound = async (): Promise<boolean> => (await call("podman", "first")) === "host.b";
  await eventually("podman's new bridge is found", isFound);
  expect(await call("podman", "jobs")).toBe("jobs");
  expect(await call("podman", "other")).toBe("host.b");
});

test.skipIf(!isHere)("`check` reports a Workload's container that is not running", async () => {
  expect((await b.exec("meshctl", "check")).stdout).toContain("this host has no container jobs");
});
