// Tests breaking cycles between ext_authz providers.
import { expect, test } from "bun:test";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import { HostResolver } from "#agent/policy/match/hosts.ts";
import { withoutLoops } from "./ext-authz.ts";

test("two ext_authz providers that protect each other do not form a loop", () => {
  const services = ["gate", "opa", "shop"].map((name) => ({
    name,
    namespace: name,
    host: `${name}.${name}.mesh`,
  }));
  const authority = (name: string) =>
    ({ name, host: `${name}.${name}.mesh`, port: 9191 }) as ExtAuthzProvider;
  const authorities = new Map(["gate", "opa"].map((name) => [name, authority(name)]));
  const deps = { extAuthzProviders: authorities, hosts: new HostResolver(services) };
  /**
   * Returns the checked ports of the only workload of the service `at`. It has ports 1 and 2, and
   * port 1 is service port 9191.
   */
  const checkedPorts = (at: string, by: string) => {
    const service = services.findIndex(({ name }) => name === at);
    const ports = [9191, 80].map((port, i) => ({ appPort: i + 1, services: [{ service, port }] }));
    const policies = [{ policy: `${at}/all`, rules: [] }];
    const extAuthz = [{ provider: authority(by), policies }];
    return withoutLoops({ deny: [], allow: [], extAuthz }, ports, deps).extAuthz?.[0]?.policies[0]
      ?.ports;
  };
  // Each team's policies use only the other team's provider.
  expect([checkedPorts("gate", "opa"), checkedPorts("opa", "gate")]).toEqual([[2], undefined]);
  expect([checkedPorts("opa", "opa"), checkedPorts("shop", "opa")]).toEqual([[2], undefined]);
});
