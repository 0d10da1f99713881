"""Command-line parsing for the commands other than `server` and `agent`."""


def option(args: list[str], name: str, default: str = "") -> str:
    """Return the value of `name=VALUE` or `name VALUE`, or the default."""
    joined = [arg.split("=", 1)[1] for arg in args if arg.startswith(name + "=")]
    return joined[0] if joined else args[args.index(name) + 1] if name in args else default
