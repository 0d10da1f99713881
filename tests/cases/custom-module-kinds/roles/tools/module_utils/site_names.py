NAME = "role"
