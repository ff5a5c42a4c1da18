// Chooses which of many known names to offer for a text that may be incomplete or misspelt.

const SUGGESTION_COUNT_MAX = 8;

// Returns all names if they are few. Otherwise returns those that are most like `text`.
export function closestNames(names, text) {
  if (names.length <= SUGGESTION_COUNT_MAX) return names;
  const typedPairs = letterPairs(text);
  const likeness = (name) => {
    const pairs = letterPairs(name);
    const sharedCount = [...typedPairs].filter((pair) => pairs.has(pair)).length;
    // Among names that share equally much, the shortest is the closest.
    return sharedCount + sharedCount / (pairs.size + 1);
  };
  return names
    .map((name) => ({ name, likeness: likeness(name) }))
    .sort((first, second) => second.likeness - first.likeness)
    .slice(0, SUGGESTION_COUNT_MAX)
    .map(({ name }) => name);
}

// Returns the pairs of adjacent characters. The first character forms a pair with a space.
function letterPairs(text) {
  const padded = ` ${text.toLowerCase()}`;
  return new Set(Array.from({ length: text.length }, (_, index) => padded.slice(index, index + 2)));
}
