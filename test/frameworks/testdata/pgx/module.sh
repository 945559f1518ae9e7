{{code 6}}
