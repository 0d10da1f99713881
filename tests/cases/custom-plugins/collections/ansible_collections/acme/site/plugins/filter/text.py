class FilterModule:
    def filters(self) -> dict:
        return {"swap": lambda text: text.swapcase()}
