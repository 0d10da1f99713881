class FilterModule:
    def filters(self) -> dict:
        return {"shout": lambda text: text.upper()}
