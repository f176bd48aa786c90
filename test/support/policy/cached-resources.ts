// Parses each YAML text of the fixtures only once in a process, because many tests use the same.
import { type ReadResources, readResources } from "#agent/api/read-yaml.ts";

const cache = new Map<string, Omit<ReadResources, "locations">>();

/** Like readResources(). Tests share the result, so they must not change it. */
export function cachedResources(text: string): Omit<ReadResources, "locations"> {
  const { resources, problems } = cache.get(text) ?? readResources(text, "documents");
  cache.set(text, { resources, problems });
  return { resources, problems };
}
