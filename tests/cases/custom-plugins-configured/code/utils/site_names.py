NAME = "shed"
