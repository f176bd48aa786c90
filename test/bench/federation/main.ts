// npm run bench:federation [-- ROUNDS]: the CPU of a call to a partner through a gateway on each side,
// against the same chain of four Envoys, in turns. Both use one thread per proxy, and log nothing.
import { execFileSync } from "node:child_process";
import { mkdirSync, rmSync } from "node:fs";
import { cpuMicros } from "#test/bench/cpu.ts";
import { type EnvoyHop, envoyCommand, HTTP2_UPSTREAM } from "#test/bench/envoy.ts";
import { DIRECTORY } from "#test/bench/hosts.ts";
import { holdAlone } from "#test/bench/lock.ts";
import { median } from "#test/bench/measure.ts";
import { makeCertificates } from "#test/bench/peers.ts";
import {
  PARTNER_ACCOUNTS as accounts,
  allowing,
  gatewayOf,
  type PartnerHost,
  Site,
  shopOn,
} from "#test/e2e/support/partners.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { eventually } from "#test/support/hosts/hosts.ts";

const ROUNDS = Number(process.argv[2] ?? 5);
/** The options of h2load. Its rate is per client. */
const CASES = {
  "HTTP/1.1, 200 requests/s": ["--h1", "-c", "4", "--rps", "50"],
  "HTTP/1.1, full load": ["--h1", "-c", "32"],
  "HTTP/2, full load": ["-c", "4", "-m", "8"],
};

await holdAlone("bench:federation");
const envoy = execFileSync("bash", ["test/peers/envoy"], { encoding: "utf8" }).trim();
mkdirSync(DIRECTORY, { recursive: true });
makeCertificates();
const options = { subnet: "10.82.0", accounts, hosts: ["one", "gate"], agentArgs: [] } as const;
const [east, west] = await Site.pair(options, options);
try {
  for (const site of [east, west]) await site.apply(`${shopOn(["one"])}---${gatewayOf(site)}`);
  await east.connect(west, "--export", "billing.shop");
  await west.connect(east);
  await east.apply(allowing({ principals: ["west/ns/shop/sa/web"] }));
  const app = ["node", await east.program("site-app"), "8080", "8081"];
  east.spawn("one", app, { uid: UID.backend, log: "app" });

  const forward = `-t nat -A PREROUTING -i public -p tcp --dport 7003 -j DNAT --to ${east.addressOf("gate")}`;
  await east.run("server", ["iptables", ...forward.split(" ")], { uid: 0 });
  const chain: readonly (readonly [Site, PartnerHost, EnvoyHop])[] = [
    [
      west,
      "one",
      {
        port: 7001,
        to: { address: west.addressOf("gate"), port: 7002, tls: { certificate: "client" } },
        upstream: HTTP2_UPSTREAM,
      },
    ],
    [west, "gate", { port: 7002, isPassthrough: true, to: { address: east.address, port: 7003 } }],
    [
      east,
      "gate",
      { port: 7003, isPassthrough: true, to: { address: east.addressOf("one"), port: 7004 } },
    ],
    [
      east,
      "one",
      {
        port: 7004,
        listenerTls: { certificate: "server", asksClients: true },
        to: { address: east.addressOf("one"), port: 8081 },
      },
    ],
  ];
  for (const [site, host, hop] of chain) {
    const command = envoyCommand(envoy, site.addressOf(host), `${hop.port}`, hop);
    site.spawn(host, command, { uid: 0, log: `envoy-${host}` });
  }
  const contenders = [
    {
      url: "http://billing.shop.east.partner/",
      pids: chain.map(([site, host]) => site.pidOf(host)),
    },
    {
      url: `http://${west.addressOf("one")}:7001/`,
      pids: chain.map(([site, host]) => site.pidOf(`envoy-${host}`)),
    },
  ];
  const asClient = (...command: string[]) => west.run("one", command, { uid: UID.client });
  const turn = async ({ url, pids }: (typeof contenders)[number], load: string[], seconds = 4) => {
    const before = cpuMicros(pids);
    const { stdout } = await asClient("h2load", ...load, "-D", `${seconds}`, url);
    const [, good, ...bad] =
      /status codes: (\d+) 2xx, (\d+) 3xx, (\d+) 4xx, (\d+) 5xx/.exec(stdout) ?? [];
    if (!Number(good) || bad.some(Number)) throw new Error(`${url}: ${stdout}`);
    return (cpuMicros(pids) - before) / Number(good);
  };
  for (const one of contenders) {
    await eventually(
      `${one.url} responds`,
      async () => (await asClient("curl", "-sf", one.url)).code === 0,
      30_000,
    );
    for (const load of Object.values(CASES).slice(1)) await turn(one, load, 10);
  }
  console.log("| Case | CPU, µs per request | Ratio |\n| --- | --- | --- |");
  for (const [name, load] of Object.entries(CASES)) {
    const micros: number[][] = [[], []];
    for (let round = 0; round < ROUNDS; round++)
      for (const at of round % 2 === 0 ? [0, 1] : [1, 0])
        micros[at]?.push(await turn(contenders[at] as (typeof contenders)[number], load));
    const [ours = [], theirs = []] = micros;
    const ratios = ours.map((value, round) => value / (theirs[round] ?? Number.NaN));
    const [ratio, least, most] = [median(ratios), Math.min(...ratios), Math.max(...ratios)].map(
      (one) => one.toFixed(2),
    );
    console.log(
      `| ${name} | ${median(ours).toFixed(0)} / ${median(theirs).toFixed(0)} | ${ratio} (${least}–${most}) |`,
    );
  }
} finally {
  await Promise.all([east.down(), west.down()]);
  rmSync(DIRECTORY, { recursive: true });
}
process.exit(0);
