// Tests which changes of listeners end the verification of client certificates.
import { expect, test } from "bun:test";
import { GATEWAY_WORKLOAD, readAll } from "#test/support/gateway/gateway-mesh.ts";
import { weakenedListeners } from "./weakened-listeners.ts";

/** Each Gateway is `NAME HOST MODE [SELECTOR]`. */
function mesh(gateways: string) {
  const documents = gateways.split(", ").map((gateway) => {
    const [name, host, mode, selector = "ingressgateway"] = gateway.split(" ");
    return `{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: ${name}}, spec: {selector: {istio: ${selector}}, servers: [{port: {number: 443, name: a, protocol: HTTPS}, hosts: ["${host}"], tls: {mode: ${mode}, credentialName: a}}]}}`;
  });
  return readAll(GATEWAY_WORKLOAD + documents.join("\n---\n"));
}

test.each([
  ["a * MUTUAL, b * SIMPLE other", "a * SIMPLE, b * SIMPLE other", 1],
  ["a * MUTUAL, b * MUTUAL other", "a * SIMPLE, b * MUTUAL other", 1],
  ["a x.org MUTUAL", "renamed *.org SIMPLE", 1],
  ["a *.org MUTUAL", "a x.org SIMPLE", 1],
  ["a x.org MUTUAL, b * SIMPLE", "b * SIMPLE", 1],
  ["a * MUTUAL, b * SIMPLE", "b * SIMPLE", 1],
  ["a x.org MUTUAL", "a x.org MUTUAL, b * SIMPLE", 0],
  ["a * MUTUAL", "a * MUTUAL, b * SIMPLE other", 0],
  ["a x.org MUTUAL", "renamed * MUTUAL", 0],
  ["a x.org MUTUAL, b y.org SIMPLE", "b y.org SIMPLE", 0],
])("from %p to %p, %d names lose it", (before, after, count) => {
  expect(weakenedListeners(mesh(before), mesh(after))).toHaveLength(count);
});
