// Takes the place of glibc's `arc4random` in the static C++ runtime of `static-runtime.sh`.

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

// Like glibc's function, this one cannot report an error, so it ends the process if the kernel gives no random bytes.
__attribute__((visibility("hidden"))) uint32_t tidewater_arc4random(void) {
  uint32_t value;
  if (getentropy(&value, sizeof value) != 0) {
    perror("getentropy");
    abort();
  }
  return value;
}
