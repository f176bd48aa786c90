import { expect, test } from "bun:test";
import type { ExtAuthzProvider } from "../../ext-authz-provider.ts";
import { HostResolver } from "../../match/hosts.ts";
import { withoutLoops } from "./ext-authz.ts";

test("two teams whose authorities guard each other do not ask without end", () => {
  const services = ["gate", "opa", "shop"].map((name) => ({
    ...{ name, namespace: name, host: `${name}.${name}.mesh` },
  }));
  const authority = (name: string) =>
    ({ name, host: `${name}.${name}.mesh`, port: 9191 }) as ExtAuthzProvider;
  const authorities = new Map(["gate", "opa"].map((name) => [name, authority(name)]));
  const deps = { extAuthzProviders: authorities, hosts: new HostResolver(services) };
  /** Ports 1 and 2 of a workload that is all of the service `at`; port 1 is 9191 there. */
  const checkedPorts = (at: string, by: string) => {
    const service = services.findIndex(({ name }) => name === at);
    const ports = [9191, 80].map((port, i) => ({ appPort: i + 1, services: [{ service, port }] }));
    const policies = [{ policy: `${at}/all`, rules: [] }];
    const outside = [{ provider: authority(by), policies }];
    return withoutLoops({ deny: [], allow: [], outside }, ports, deps).outside?.[0]?.policies[0]
      ?.ports;
  };
  // The policies of each team ask the other's authority alone.
  expect([checkedPorts("gate", "opa"), checkedPorts("opa", "gate")]).toEqual([[2], undefined]);
  expect([checkedPorts("opa", "opa"), checkedPorts("shop", "opa")]).toEqual([[2], undefined]);
});
