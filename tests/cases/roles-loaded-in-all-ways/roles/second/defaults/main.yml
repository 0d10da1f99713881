fallback: second
