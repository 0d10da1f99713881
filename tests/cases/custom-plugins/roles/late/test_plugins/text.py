class TestModule:
    def tests(self) -> dict:
        return {"loud": lambda text: text.isupper()}
