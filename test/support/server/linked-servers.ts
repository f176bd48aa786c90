// Config servers that query each other through their real routes, in memory and in virtual time.
import type { Hono } from "hono";
import { serverIdentity } from "#agent/api/schema/spiffe.ts";
import { err, ok } from "#agent/base/result.ts";
import type { Bindings, Peer } from "#registry/http/peer.ts";
import { shareRoutes } from "#registry/http/peers.ts";
import { OtherServers } from "#registry/peers/other-servers.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { TRUST_DOMAIN } from "./reporting-mesh.ts";

type Topics = Parameters<typeof shareRoutes>[1];
type Handler = Pick<Hono<{ Bindings: Bindings }>, "fetch">;

export const verified = (identity: string): Peer => ({
  is: "verified",
  identity,
  serial: "1",
  notBeforeMs: 0,
  notAfterMs: 0,
});
export const urlOf = (name: string): string => `https://${name}:15010`;
export const idOf = (name: string): string => Buffer.from(name).toString("hex").padStart(16, "0");

export class LinkedServers {
  readonly clock = new VirtualClock();
  /** Each server's request handler, by host name. A test may replace or delete one. */
  readonly handlers = new Map<string, Handler>();
  /** `FROM>TO/PATH` of each request. */
  readonly sent: string[] = [];
  /** The server list: the host names of each server. */
  listed: readonly (readonly string[])[] = [];

  othersOf(name: string): OtherServers {
    const { clock } = this;
    return new OtherServers({
      ownId: idOf(name),
      clock,
      timers: clock,
      ownUrls: () => [urlOf(name)],
      servers: () => this.listed.filter(([first]) => first !== name).map((all) => all.map(urlOf)),
      post: async (url, body) => {
        this.sent.push(`${name}>${url.hostname}${url.pathname}`);
        const response = await this.post(url, body, verified(serverIdentity(TRUST_DOMAIN)));
        if (response === undefined) return err({ is: "unreachable" });
        return response.ok
          ? ok(await response.json())
          : err({ is: "refused", status: response.status });
      },
    });
  }

  serve(name: string, topics: Topics): void {
    this.listed = [...this.listed, [name]];
    this.handlers.set(name, shareRoutes({ trustDomain: TRUST_DOMAIN, ownId: idOf(name) }, topics));
  }

  async post(url: URL, body: object, peer: Peer): Promise<Response | undefined> {
    const request = new Request(url.href, { method: "POST", body: JSON.stringify(body) });
    return this.handlers.get(url.hostname)?.fetch(request, { peer, remoteAddress: undefined });
  }

  /** Advances the clock second by second, so that requests complete before their deadlines. */
  async pass(seconds: number): Promise<void> {
    for (let i = 0; i < seconds; i++) {
      await new Promise((resolve) => setImmediate(resolve));
      this.clock.pass(1_000);
    }
  }
}
