// Tests how the server's options combine with Consul's environment variables.
// test/e2e/platforms/consul-cluster.test.ts compares the variables with the `consul` command.
import { expect, test } from "bun:test";
import { resolve } from "node:path";
import { consulOf, withConsulLines } from "./consul-options.ts";

const ENV = {
  CONSUL_HTTP_ADDR: "consul:8501",
  CONSUL_HTTP_SSL: "true",
  CONSUL_HTTP_TOKEN: "secret",
  CONSUL_HTTP_AUTH: "user:secret",
  CONSUL_CACERT: "/env/ca",
  CONSUL_CLIENT_CERT: "cert",
  CONSUL_CLIENT_KEY: "/env/key",
};

test("an option overrides its variable, and the stored lines have absolute paths and no secret", () => {
  const consul = consulOf({ registry: "consul", consulCaFile: "ca" }, ENV);
  expect(withConsulLines(["consul-ca-file ca", "registry consul"], consul)).toEqual([
    "registry consul",
    "consul-address https://consul:8501",
    `consul-ca-file ${resolve("ca")}`,
    `consul-cert-file ${resolve("cert")}`,
    "consul-key-file /env/key",
  ]);
  expect(consul?.token).toBe("secret");
  expect(consulOf({ registry: "consul", consulTokenFile: "/a" }, ENV)?.token).toBeUndefined();
});

test.each([
  ["CONSUL_HTTP_SSL_VERIFY", "false"],
  ["CONSUL_HTTP_SSL", "yes"],
  ["CONSUL_CLIENT_KEY", ""],
  ["CONSUL_NAMESPACE", "team"],
  ["CONSUL_PARTITION", "team"],
  ["CONSUL_HTTP_ADDR", "consul/prefix"],
])("%s=%s is rejected by name, but not by a server on the embedded store", (name, value) => {
  const env = { ...ENV, [name]: value };
  expect(() => consulOf({ registry: "consul" }, env)).toThrow(name);
  expect(consulOf({ registry: "embedded" }, env)).toBeUndefined();
});

test("Consul addresses with credentials, paths or other schemes are rejected", () => {
  const urlOf = (consulAddress: string) => consulOf({ registry: "consul", consulAddress }, {})?.url;
  for (const text of ["https://[::1]:8501", "unix:///run/consul.sock"])
    expect(urlOf(text)).toBe(text);
  for (const text of [
    "consul:8500",
    "ftp://a",
    "http://u:p@a:1",
    "http://a/v1",
    "http://a/?token=b",
  ])
    expect(() => urlOf(text)).toThrow("--consul-address");
});
