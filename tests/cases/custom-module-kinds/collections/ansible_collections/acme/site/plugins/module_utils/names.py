NAME = "collection"
