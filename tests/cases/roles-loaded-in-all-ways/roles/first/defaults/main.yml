fallback: first
