// Sets the preferred source of the virtual ranges' routes, which becomes the local address of a socket
// to a virtual IP. Programs such as Dask announce that address to their peers.
//
// The kernel keeps an IPv4 route in the `local` table after its source address is gone, and connect()
// then fails. So updates do not wait for the firewall's lock. They never create a route.
import type { Log } from "#agent/base/log.ts";
import { Serial } from "#agent/base/serial.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { describeFailure } from "#agent/os/process/exec-error.ts";
import { ROUTE_PROTOCOL } from "#agent/os/sys/marks.ts";
import { FOREIGN_ADDRESS } from "#agent/os/tcp/transparent-dial.ts";
import { CONGESTION_CONTROL, FLAG, list } from "./backends/routes.ts";
import type { Route } from "./plan/plan.ts";
import { LOOPBACK } from "./plan/rules.ts";

export interface VirtualSourcesDeps {
  readonly runner: Runner;
  readonly log: Log;
  /** Omits the addresses of links that are down. */
  hostAddresses(): readonly string[];
  /** The address by which other members know this host. Undefined until the member list is loaded. */
  meshAddress(): string | undefined;
}

export class VirtualSources {
  readonly #deps: VirtualSourcesDeps;
  readonly #queue = new Serial();
  /** The addresses for which the routes are right. */
  #known: string | undefined;

  constructor(deps: VirtualSourcesDeps) {
    this.#deps = deps;
  }

  /** Runs no program unless an address has changed, or the routes `mayBeNew`. Logs a failure. */
  update(routes: readonly Route[], mayBeNew = false): Promise<void> {
    return this.#queue.run(async () => {
      const { hostAddresses, meshAddress, runner, log } = this.#deps;
      const addresses = hostAddresses();
      const key = `${meshAddress()} ${addresses}`;
      if (key === this.#known && !mayBeNew) return;
      this.#known = key;
      for (const route of routes.filter(({ table }) => table === "local")) {
        const source = await this.#choose(route);
        const argv = changeCommand(route, source);
        const result = await runner.run(argv);
        if (result.code !== 0)
          log.warn("cannot set the local address of connections to virtual IPs", {
            reason: describeFailure(argv, result),
          });
        // The key would not show that a link that is down loses this address.
        const isHidden = route.family === "ip" && !addresses.includes(source ?? "");
        if (result.code !== 0 || isHidden) this.#known = undefined;
      }
    });
  }

  /**
   * Prefers the mesh address, then its device's. Behind NAT no device has it, and the default
   * route's device stands in.
   */
  async #choose({ family, to }: Route): Promise<string | undefined> {
    const { runner, meshAddress } = this.#deps;
    const sourceTo = async (address: string): Promise<string | undefined> => {
      const found = await list<{ prefsrc?: string }>(runner, family, ["route", "get", address]);
      return found.ok ? found.value[0]?.prefsrc : undefined;
    };
    const all = await listAddresses(runner);
    const find = (address: string | undefined) => all.find(({ local }) => local === address);
    // A restart keeps the previous choice.
    const known = find(meshAddress() ?? (await sourceTo(to.replace(/\/.*/, ""))));
    const main = known ?? find(await sourceTo(FOREIGN_ADDRESS[family]));
    const usable = all.filter(({ local }) => local.includes(":") === (family === "ip6"));
    const best =
      usable.find((address) => address === main) ??
      usable.find(({ device }) => device === main?.device) ??
      usable.find(({ device }) => device !== "lo");
    return best?.local;
  }
}

interface Device {
  readonly ifname?: string;
  readonly addr_info?: readonly { local?: string; tentative?: true; temporary?: true }[];
}

async function listAddresses(runner: Runner) {
  const { code, stdout } = await runner.run(["ip", "-j", "address", "show", "scope", "global"]);
  const devices = code === 0 && stdout.trim() !== "" ? (JSON.parse(stdout) as Device[]) : [];
  return devices.flatMap(({ ifname: device, addr_info: addresses = [] }) =>
    addresses.flatMap(({ local, tentative, temporary }) =>
      local === undefined || tentative || temporary ? [] : { device, local },
    ),
  );
}

/** Without a source, IPv6 selects one by itself (RFC 6724), and IPv4 would use the virtual IP. */
function changeCommand({ family, to }: Route, chosen: string | undefined): string[] {
  const source = chosen ?? (family === "ip" ? LOOPBACK.ip : undefined);
  const route = `local ${to} dev lo table local protocol ${ROUTE_PROTOCOL} ${CONGESTION_CONTROL.join(" ")}`;
  return `ip ${FLAG[family]} route change ${route}${source ? ` src ${source}` : ""}`.split(" ");
}
