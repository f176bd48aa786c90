// `npm run compare:schemas -- CHECKOUT...` lists what checkouts of istio/api or of
// kubernetes-sigs/gateway-api define, and our schemas neither implement nor refuse by name.
// It exits with 1 if there is any.
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { loadAll } from "js-yaml";
import { type Crd, unknownInCrd, unknownInMeshConfig } from "./unknown-fields.ts";

const ISTIO_CRDS = "kubernetes/customresourcedefinitions.gen.yaml";
const GATEWAY_CRDS = "config/crd/experimental";
/** MeshConfig, then the files that define the types of its fields. */
const MESH_PROTOS = [
  "mesh/v1alpha1/config.proto",
  "mesh/v1alpha1/proxy.proto",
  "networking/v1alpha3/destination_rule.proto",
];

function unknownInCheckout(checkout: string): string[] {
  const read = (path: string): string => readFileSync(join(checkout, path), "utf8");
  const inCrds = (path: string): string[] =>
    (loadAll(read(path)) as (Crd & { kind?: string })[])
      .filter((document) => document?.kind === "CustomResourceDefinition")
      .flatMap(unknownInCrd);
  if (existsSync(join(checkout, ISTIO_CRDS)))
    return [...inCrds(ISTIO_CRDS), ...unknownInMeshConfig(MESH_PROTOS.map(read))];
  if (!existsSync(join(checkout, GATEWAY_CRDS)))
    usage(`${checkout} has neither ${ISTIO_CRDS} nor ${GATEWAY_CRDS}`);
  return readdirSync(join(checkout, GATEWAY_CRDS)).flatMap((name) =>
    inCrds(join(GATEWAY_CRDS, name)),
  );
}

function usage(reason: string): never {
  console.error(`${reason}: name a checkout of istio/api or of kubernetes-sigs/gateway-api`);
  process.exit(2);
}

const checkouts = process.argv.slice(2);
if (checkouts.length === 0) usage("no directory was given");
const unknown = checkouts.flatMap(unknownInCheckout);
for (const entry of unknown) console.log(entry);
console.log(
  `${unknown.length} kinds, fields and values are neither implemented nor refused by name`,
);
process.exit(unknown.length === 0 ? 0 : 1);
