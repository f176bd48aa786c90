// Helper for multimaps (maps of lists).

/** Appends the item to the key's list, creating the list if necessary. */
export function addTo<K, T>(lists: Map<K, T[]>, key: K, item: T): void {
  const list = lists.get(key);
  if (list === undefined) lists.set(key, [item]);
  else list.push(item);
}
