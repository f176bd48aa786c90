// Tests resolving host names in rules, DNS names of services, and port protocols.
import { describe, expect, test } from "bun:test";
import { portProtocol } from "#agent/policy/compile/inputs/port-protocol.ts";
import { canonicalAddress } from "./address-block.ts";
import { dnsNames, HostResolver, namesakesOf, wildcardMatches, wireName } from "./hosts.ts";

const mesh = (name: string, namespace: string) => ({
  host: `${name}.${namespace}.mesh`,
  name,
  namespace,
});
const external = (host: string) => ({ host, name: host, namespace: "default" });

describe("hosts in rules", () => {
  const resolver = new HostResolver([
    mesh("reviews", "default"),
    mesh("reviews", "test-a"),
    mesh("only", "test-a"),
    external("api.example.com"),
  ]);

  test("all forms of a service's name resolve to the same service", () => {
    for (const host of [
      "reviews",
      "reviews.default",
      "reviews.default.mesh",
      "reviews.default.svc.cluster.local",
      "Reviews.Default.Mesh.",
      "reviews.default.svc",
      "reviews.service.consul",
    ])
      expect([host, resolver.resolve(host, "default")]).toEqual([host, "reviews.default.mesh"]);
  });

  test("a short name resolves only in the rule's namespace", () => {
    expect(resolver.find("reviews", "test-a")).toBe(1);
    expect(resolver.find("only", "default")).toBeUndefined();
    expect(resolver.resolve("only", "default")).toBe("only.default.mesh");
  });

  test("a Consul name resolves in the rule's namespace, then in default, then in any", () => {
    expect(resolver.find("reviews.service.consul", "test-a")).toBe(1);
    expect(resolver.find("reviews.service.consul", "elsewhere")).toBe(0);
    expect(resolver.find("only.service.consul", "default")).toBe(2);
  });

  test("other hosts resolve as written, and wildcards match by suffix", () => {
    expect(resolver.find("API.example.com", "x")).toBe(3);
    expect(resolver.resolve("*.default.svc.cluster.local", "x")).toBe("*.default.mesh");
    expect(wildcardMatches("*.default.mesh", "reviews.default.mesh")).toBe(true);
    expect(wildcardMatches("*.default.mesh", "default.mesh")).toBe(false);
    expect(wildcardMatches("*", "anything")).toBe(true);
  });
});

describe("DNS names of services", () => {
  test("a bare name resolves in default first, then in local namespaces, and never in others", () => {
    const services = [
      mesh("a", "test-b"),
      mesh("a", "default"),
      mesh("b", "test-b"),
      mesh("c", "far"),
    ];
    const names = dnsNames(services, ["test-b"]);
    expect(names[0]).toEqual(["a.test-b.mesh", "a.test-b", "a.test-b.svc.cluster.local"]);
    expect(names[1]).toContain("a");
    expect(names[1]).toContain("a.service.consul");
    expect(names[2]).toContain("b");
    expect(names[3]).toEqual([
      "c.far.mesh",
      "c.far",
      "c.far.svc.cluster.local",
      "c.service.consul",
    ]);
  });

  test("a Consul service does not take a bare name from a service declared in a local namespace", () => {
    const services = [
      { ...mesh("db", "default"), isDiscovered: true as const },
      mesh("db", "team-a"),
    ];
    const short = (namespaces: readonly string[]) =>
      dnsNames(services, namespaces).map((names) =>
        ["db", "db.service.consul"].filter((name) => names.includes(name)),
      );
    expect(short(["team-a"])).toEqual([[], ["db", "db.service.consul"]]);
    expect(short(["other"])).toEqual([["db", "db.service.consul"], []]);
  });

  test("a short name means its own service in each local namespace, unless that was only discovered", () => {
    const services = [
      mesh("db", "default"),
      mesh("db", "team-a"),
      { ...mesh("db", "team-b"), isDiscovered: true as const },
      mesh("db", "far"),
      mesh("web", "team-a"),
    ];
    const local = ["team-a", "team-b"];
    const [first, ...others] = namesakesOf(services, dnsNames(services, local), local);
    expect(first).toEqual({ db: ["team-a"], "db.service.consul": ["team-a"] });
    expect(others.filter(Boolean)).toEqual([]);
  });

  test("a namespace that is a public top-level domain resolves only under .mesh", () => {
    expect(dnsNames([mesh("a", "dev"), mesh("a", "com")], ["dev"])).toEqual([
      ["a.dev.mesh"],
      ["a.com.mesh"],
    ]);
  });

  test("a host of a ServiceEntry is not used as another service's alias", () => {
    const names = dnsNames([mesh("a", "default"), external("a.default")], []);
    expect(names[0]).not.toContain("a.default");
    expect(names[1]).toEqual(["a.default"]);
  });
});

test("a service's wire name is a single label", () => {
  expect(wireName(mesh("reviews", "default"))).toBe("reviews");
  expect(wireName(external("api.example.com"))).toBe("api-example-com");
});

test("addresses are canonicalised, and legacy inet_aton forms are rejected", () => {
  expect(canonicalAddress("2001:DB8:0:0::1")).toBe("2001:db8::1");
  expect(canonicalAddress("::ffff:10.0.0.1")).toBe("10.0.0.1");
  for (const text of ["10.1", "0x7f.0.0.1", "010.0.0.1", "localhost", ""])
    expect(canonicalAddress(text)).toBeUndefined();
});

test("a port's protocol: declared, else by its name, else by its number, else by its first bytes", () => {
  expect(portProtocol("HTTP", "tcp-x", 1).protocol).toBe("http");
  expect(portProtocol("", "http-web", 1).protocol).toBe("http");
  for (const name of ["grpc-web", "grpc-web-x"])
    expect(portProtocol(undefined, name, 1).takesGrpcWeb).toBe(true);
  expect(portProtocol("", "https", 1).protocol).toBe("tcp");
  expect(portProtocol("mongo", "", 1).protocol).toBe("tcp");
  expect(portProtocol("", "grpc-api", 1)).toEqual({ protocol: "http", wireProtocol: "http2" });
  expect(portProtocol("HTTP2", "", 1)).toEqual({ protocol: "http", wireProtocol: "http2" });
  expect(portProtocol("", "", 3306).protocol).toBe("tcp");
  expect(portProtocol("", "httpish", 8080).protocol).toBe("auto");
});

test("a task takes no name from a declared service, in DNS or in rules", () => {
  const task = { ...mesh("db", "default"), isDiscovered: true, isForeign: true } as const;
  const services = [task, mesh("db", "team-a")];
  const holders = dnsNames(services, []).map((names) => names.includes("db.service.consul"));
  expect(holders).toEqual([false, true]);
  expect(new HostResolver(services).resolve("db.service.consul", "default")).toBe("db.team-a.mesh");
  expect(new HostResolver([task, external("db")]).resolve("db", "default")).toBe("db");
  expect(dnsNames([task], [])[0]).toContain("db.service.consul");
});
