// Rewrites the patches of external processors into the form that `meshctl apply` accepts.
import { EXT_PROC, EXT_PROC_PER_ROUTE } from "#agent/api/extensions/envoy-ext-proc.ts";
import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import type { Mapping } from "#agent/api/schema/document.ts";
import { readGrpcService } from "./clusters.ts";
import { type Draft, merged } from "./draft.ts";
import type { Patch } from "./patch.ts";
import { equivalentPorts } from "./scope.ts";

const typed = (type: string, fields: Mapping): Mapping => ({
  ...fields,
  "@type": `type.googleapis.com/${type}`,
});

/** Returns the filter of a patch that adds a processor. */
export function readProcessorFilter(patch: Patch, draft: Draft): Mapping {
  return {
    name: patch.name,
    disabled: patch.value.flag("disabled"),
    typed_config: typed(EXT_PROC, withDeclaredService(patch.config, patch, draft)),
  };
}

/** Copies the fields, and names the target of `grpc_service` as a service of the mesh. */
function withDeclaredService(config: ProtoMessage, patch: Patch, draft: Draft): Mapping {
  const others = config.keys().filter((key) => !/^grpc_?service$/i.test(key));
  const fields = Object.fromEntries(others.map((key) => [key, config.copy(key)]));
  if (!config.has("grpc_service")) return fields;
  const grpc = config.message("grpc_service");
  const { service, port } = readGrpcService(grpc, patch, draft);
  const authority = grpc.message("envoy_grpc").text("authority");
  return {
    ...fields,
    grpc_service: {
      envoy_grpc: { cluster_name: `outbound|${port}||${service}`, authority },
      initial_metadata: grpc.copy("initial_metadata"),
      timeout: grpc.copy("timeout"),
    },
  };
}

/** Keeps the entries of a route's `typed_per_filter_config` that belong to processors. */
export function translateProcessorRoutes(patch: Patch, draft: Draft): void {
  const written =
    patch.value.has("typed_per_filter_config") && patch.value.message("typed_per_filter_config");
  if (!written) return;
  const names = written
    .keys()
    .filter((name) =>
      draft.patches.some((filter) => filter.type === "extproc" && filter.name === name),
    );
  if (names.length === 0) return;
  const configs = Object.fromEntries(
    names.map((name) => [name, readPerRoute(written.any(name), patch, draft)]),
  );
  const routes = patch.match.message("route_configuration");
  const vhost = routes.message("vhost");
  const route = {
    name: vhost.message("route").text("name"),
    action: vhost.message("route").text("action"),
  };
  const port = routes.count("port_number");
  for (const portNumber of port ? equivalentPorts(patch, port) : [undefined])
    patch.replacements.push({
      applyTo: patch.applyTo,
      match: merged(
        {},
        {
          context: patch.context,
          routeConfiguration: {
            name: routes.text("name"),
            gateway: routes.text("gateway"),
            portName: routes.text("port_name"),
            portNumber,
            vhost: { name: vhost.text("name"), route },
          },
        },
      ),
      patch: { operation: "MERGE", value: { typed_per_filter_config: configs } },
    });
  if (route.name)
    draft.report(patch, [
      "todo",
      `it applies to the route \`${route.name}\``,
      "check that a rule has this name, or has no name and is NAMESPACE.NAME.INDEX",
    ]);
}

function readPerRoute(
  { type, message }: ReturnType<ProtoMessage["any"]>,
  patch: Patch,
  draft: Draft,
): Mapping {
  const config = type.endsWith(".FilterConfig") ? message.any("config").message : message;
  const isDisabled = message.flag("disabled") || config.flag("disabled");
  return typed(
    EXT_PROC_PER_ROUTE,
    isDisabled
      ? { disabled: true }
      : { overrides: withDeclaredService(config.message("overrides"), patch, draft) },
  );
}
