// Reports the settings in sidecar and gateway registrations as losses, because the import
// translates none of them.
// https://developer.hashicorp.com/consul/docs/reference/proxy/connect-proxy

import type { Fields } from "./consul/fields.ts";
import { EXTENSION, mayRefuse } from "./defaults.ts";
import type { Advice } from "./losses.ts";

const LOOPBACK = ["", "localhost", "127.0.0.1", "::1"];

const LIMIT: Advice = [
  "differs",
  "limits in a registration are not imported",
  "move them to UpstreamConfig of the caller's service-defaults and import again, or write a DestinationRule",
];
const PROTOCOL: Advice = [
  "todo",
  "a Workload declares the protocol of each port",
  "write this protocol in the called service's Workload",
];
const SOCKET: Advice = [
  "refuses",
  "no agent listens on this unix socket",
  "let the app dial the service's name",
];
const APP: Advice = [
  "todo",
  "agents serve only apps that a Workload of their host declares",
  "declare where the app listens in its Workload",
];
const PERMISSIVE: Advice = [
  "refuses",
  "a registration's permissive mode is not imported, so plaintext callers are refused",
  "set MutualTLSMode in service-defaults, and import again",
];
const WEIGHT: Advice = ["differs", "weights are not imported", "set `weight` in the Workload"];

/**
 * `instance` is an item of /v1/catalog/service/NAME whose names and ports read-consul.ts has
 * already read. Adds to the losses of its origin.
 */
export function loseRegistration(instance: Fields): void {
  const loseIfSet = (fields: Fields, advice: Advice, ...names: string[]): void => {
    for (const name of names) if (fields.has(name)) fields.lose(name, advice);
  };
  if (instance.child("ServiceWeights").number("Passing") > 1)
    instance.report("ServiceWeights", WEIGHT);
  const proxy = instance.child("ServiceProxy");
  proxy.skip("DestinationServiceID", "LocalServicePort");
  if (!LOOPBACK.includes(proxy.text("LocalServiceAddress")))
    proxy.report("LocalServiceAddress", APP);
  loseIfSet(proxy, APP, "LocalServiceSocketPath");
  if (proxy.text("MutualTLSMode") === "permissive") proxy.report("MutualTLSMode", PERMISSIVE);
  loseIfSet(proxy.child("Config"), PROTOCOL, "protocol");
  // Defaults makes the service fail closed for these, and reports that.
  proxy.child("Config").skip("envoy_public_listener_json");
  for (const extension of proxy.children("EnvoyExtensions"))
    if (mayRefuse(extension))
      extension.skip("Arguments", "Required", "ConsulVersion", "EnvoyVersion");
    else extension.lose("", EXTENSION);
  for (const upstream of proxy.children("Upstreams")) {
    upstream.skip("LocalBindAddress", "LocalBindSocketMode", "CentrallyConfigured");
    loseIfSet(upstream, SOCKET, "LocalBindSocketPath");
    const config = upstream.child("Config");
    loseIfSet(config, LIMIT, "limits", "passive_health_check", "connect_timeout_ms");
    loseIfSet(config, PROTOCOL, "protocol");
  }
  proxy.loseRest();
}
