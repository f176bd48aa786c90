// Runs a sample of the traffic tests of test/e2e in a mesh under Deno.
import { expect, test } from "bun:test";
import { prepareSuites } from "./mesh-suite.ts";

const suite = await prepareSuites();

if (suite !== undefined) {
  test("requests of every shape pass between two hosts, by redirect, name and mTLS", () => {
    expect(suite("traffic/http", "^(requests|bodies|ends)")).toBeGreaterThanOrEqual(8);
  });

  test("connections and the server session pass a path MTU black hole", () => {
    expect(suite("traffic/path-mtu", "both directions.*passes new")).toBe(1);
  });

  test("TCP sockets behave as without a mesh", () => {
    expect(suite("traffic/socket-behavior")).toBe(6);
  });

  test("a program's own keepalive decides", () => {
    expect(suite("faults/twin-keepalive", "an outage ends")).toBe(1);
  });

  test("datagrams keep their DSCP, ECN, TTL and boundaries", () => {
    expect(suite("traffic/datagram-behavior", "IPv4.*same DSCP")).toBe(1);
  });

  test("datagrams that fill a packet need no IP fragments", () => {
    expect(suite("traffic/datagram-sizes", "IPv4.*1460")).toBe(1);
  });

  test("QUIC's probes do not pass as fragments", () => {
    expect(suite("faults/twin-path-mtu", "IPv4.*on the link: a download")).toBe(1);
  });

  test("an agent checks requests with a rate limit service", () => {
    expect(suite("traffic/rate-limit-service", "^concurrent")).toBe(1);
  });

  test("agents compress responses", () => {
    expect(suite("traffic/compression")).toBe(1);
  });

  test("a gateway resumes sessions on all threads, and verifies their clients again", () => {
    expect(suite("gateways/session-resumption", "OpenSSL|new site|client CA")).toBe(5);
  });

  test("a gateway terminates client TLS and forwards over mTLS", () => {
    expect(suite("gateways/gateways", "^an agent at the edge (serves|ends|carries)")).toBe(3);
  });

  test("datagrams reach a service outside the mesh", () => {
    expect(suite("traffic/http", "^datagrams to a service outside the mesh")).toBe(1);
  });

  test("a name that the mesh answers for keeps its undeclared TCP and UDP ports", () => {
    const pattern = "ServiceEntry declares one|nft redirect reaches the undeclared ports";
    expect(suite("traffic/names", pattern)).toBe(2);
  });

  test("mesh-wide rate limits hold, and survive a crash of the server", () => {
    expect(suite("traffic/quotas")).toBe(4);
  });
}
