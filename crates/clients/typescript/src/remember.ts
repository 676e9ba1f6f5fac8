const REMEMBER_MS = 30_000;

/** Caches what `ask` returns for 30 s. Concurrent callers share a call, and no error is kept. */
export function remember<T>(ask: () => Promise<T>): () => Promise<T> {
  let cached: Promise<T> | undefined;
  let expiresAt = 0;
  const refresh = async (): Promise<T> => {
    expiresAt = Infinity;
    try {
      const value = await ask();
      expiresAt = performance.now() + REMEMBER_MS;
      return value;
    } catch (error) {
      expiresAt = 0;
      throw error;
    }
  };
  return () => (cached && performance.now() < expiresAt ? cached : (cached = refresh()));
}
