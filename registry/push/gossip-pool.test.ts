// Tests the gossip keys and member lists that the server sends to agents.

import { beforeEach, expect, test } from "bun:test";
import { NETWORK } from "#agent/api/networks.ts";
import type { ServerMessage } from "#agent/api/session/session.ts";
import { SESSION_PROTOCOL } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { HostNetworks } from "#registry/model/network-gateways.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { COALESCE_MS, Hub } from "./hub.ts";

const host = (name: string, address?: string) => ({
  name,
  addresses: address === undefined ? [] : [address],
  memberSinceMs: 0,
});

let clock: VirtualClock;
let hub: Hub;
beforeEach(() => {
  clock = new VirtualClock();
  const signer = {
    sign: (payload: string) => Promise.resolve({ payload, signature: "", certificates: [] }),
  };
  hub = new Hub({ signer, clock, timers: clock, log: SILENT_LOG });
  hub.gossip.setKeys(["k1"]);
  hub.gossip.setHosts([host("a", "10.0.0.1"), host("b", "10.0.0.2"), host("c")]);
});

/** Opens an agent's session. Returns the list that collects the messages sent to it. */
function session(name: string) {
  const sent: ServerMessage[] = [];
  const socket = {
    send: (text: string) => {
      sent.push(JSON.parse(text) as ServerMessage);
      return Promise.resolve();
    },
    close: () => undefined,
    silentMs: () => 0,
    isAlive: () => Promise.resolve(false),
  };
  const client = { host: name, remoteAddress: undefined, localAddress: "10.0.0.9" };
  const hello = {
    type: "hello",
    agentVersion: "1",
    host: name,
    capabilities: [],
    epoch: 0,
    version: 0,
  };
  hub
    .connect(client, socket)
    ?.receive(JSON.stringify({ ...hello, chunks: [], features: [SESSION_PROTOCOL] }));
  return sent;
}

test("an agent's member list has the hosts with an address, and the server at the address that it dialled", () => {
  hub.gossip.addServer();
  expect(session("a")).toMatchObject([
    {
      type: "members",
      put: ["a 10.0.0.1 0", "b 10.0.0.2 0"],
      access: { keys: ["k1"], server: "10.0.0.9" },
    },
  ]);
});

test("no member list is sent before keys exist", () => {
  hub = new Hub({
    signer: { sign: () => Promise.reject(new Error("nothing to sign")) },
    clock,
    timers: clock,
    log: SILENT_LOG,
  });
  expect(session("a")).toEqual([]);
});

test("changes of keys and hosts are sent promptly and coalesced, and unchanged state is not resent", () => {
  const sent = session("a");
  clock.pass(COALESCE_MS * 2);
  hub.gossip.setHosts([host("a", "10.0.0.1"), host("b", "10.0.0.3")]);
  clock.pass(COALESCE_MS * 2);
  expect(sent.at(-1)).toMatchObject({ put: ["b 10.0.0.3 0"], remove: [] });
  const before = sent.length;
  hub.gossip.setKeys(["k1", "k2"]);
  hub.gossip.setKeys(["k2", "k1"]);
  clock.pass(COALESCE_MS * 2);
  expect(sent.at(-1)).toMatchObject({ access: { keys: ["k2", "k1"] } });
  const after = sent.length;
  expect(after - before).toBeLessThanOrEqual(2);
  hub.gossip.setKeys(["k2", "k1"]);
  hub.gossip.setHosts([host("a", "10.0.0.1"), host("b", "10.0.0.3")]);
  clock.pass(COALESCE_MS * 2);
  expect(sent.length).toBe(after);
});

test("a host's member list has only directly reachable members, and is resent when networks change", () => {
  const inNetwork = (on: string, network: string) => ({
    revision: 1,
    document: {
      apiVersion: "ironmesh.dev/v1",
      kind: "Workload",
      metadata: { name: on, namespace: "default", labels: { [NETWORK]: network } },
      spec: { hosts: [on], serviceAccount: "web", process: { uid: 1 } },
    },
  });
  const resources = [inNetwork("a", "south"), inNetwork("b", "north")];
  const gateway = { network: "north", host: "b", address: "10.0.0.2", port: 15_443, services: [] };
  const hosts = [host("a", "10.0.0.1"), host("b", "10.0.0.2"), host("c", "10.0.0.3")];
  const sent = session("a");
  const membersNow = (networks: HostNetworks) => {
    hub.gossip.setHosts(hosts, networks);
    clock.pass(COALESCE_MS * 2);
    return sent.at(-1);
  };
  expect(membersNow(new HostNetworks({ resources }))).toMatchObject({
    put: ["c 10.0.0.3 0"],
    remove: [],
  });
  expect(membersNow(new HostNetworks({ resources }, [gateway]))).toMatchObject({
    put: [],
    remove: ["b"],
  });
});
