// Selects the part of the traffic graph that the dashboard shows. The edge history holds an edge
// for an hour after its last call, also if its service has been deleted. Pure.
import type { EdgeView, GraphView } from "#agent/api/session/edges.ts";

const SERVICE = "service/";

/**
 * Removes idle edges, deleted services with their edges, and other nodes without an edge. Every
 * declared service stays. An edge whose silence is an outage is not idle. `services` has the hosts
 * of the declared services.
 */
export function liveGraph(graph: GraphView, services: Pick<ReadonlySet<string>, "has">): GraphView {
  const isDeclared = (id: string): boolean =>
    id.startsWith(SERVICE) && services.has(id.slice(SERVICE.length));
  const exists = (id: string): boolean => !id.startsWith(SERVICE) || isDeclared(id);
  const edges = graph.edges.filter(
    (edge) => isActive(edge) && exists(edge.source) && exists(edge.destination),
  );
  const ends = new Set(edges.flatMap(({ source, destination }) => [source, destination]));
  const nodes = graph.nodes.filter(({ id }) => ends.has(id) || isDeclared(id));
  return { ...graph, nodes, edges };
}

/** Traffic without evidence of success or failure has the health `idle` too, such as one-way UDP. */
const isActive = ({ health, figures }: EdgeView): boolean =>
  health !== "idle" ||
  figures.requests + (figures.connections?.opened ?? 0) + (figures.failedHandshakes ?? 0) > 0 ||
  figures.sentBytesPerSecond + figures.receivedBytesPerSecond > 0;
